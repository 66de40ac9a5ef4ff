package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

func connectGoRedis(c cell) (redis.UniversalClient, error) {
	options := redis.UniversalOptions{Addrs: c.addresses(), Username: user, Password: password, TLSConfig: tlsConfig()}
	if c.work == "cache" {
		options.ClientSideCacheConfig = &redis.ClientSideCacheConfig{}
	}
	if hasTimeouts {
		options.DialTimeout = timeout
		options.ReadTimeout = timeout
		options.ContextTimeoutEnabled = true
	}
	switch c.route {
	case "sentinel":
		options.MasterName = "cache"
		if hasTimeouts {
			// Leaving a frozen Sentinel takes 2 * (MaxRetries + 1) + 1 read timeouts, which must fit in one dial.
			options.ReadTimeout = time.Second
			options.MaxRetries = 1
			options.DialTimeout = 6 * time.Second
			if options.TLSConfig != nil {
				// Otherwise one handshake with that Sentinel takes the whole dial.
				dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: time.Second}, Config: options.TLSConfig}
				options.Dialer = dialer.DialContext
			}
		}
		return redis.NewFailoverClient(options.Failover()), nil
	case "cluster":
		cluster := options.Cluster()
		if hasTimeouts {
			cluster.ClusterStateReloadInterval = timeout
		}
		return redis.NewClusterClient(cluster), nil
	default:
		return redis.NewClient(options.Simple()), nil
	}
}

func prepareGoRedis(c cell) (step, error) {
	client, err := shared(c, connectGoRedis)
	key := prefix + c.name
	listen := func(subscription *redis.PubSub) (any, error) {
		defer subscription.Close()
		for {
			select {
			case message := <-subscription.Channel():
				c.report(message.Payload, nil)
			case <-time.After(timeout):
				if hasTimeouts {
					return nil, errors.New("silent subscription")
				}
			}
		}
	}
	return func(ctx context.Context, round int) (any, error) {
		switch c.work {
		case "counter":
			return client.Incr(ctx, key).Result()
		case "lock":
			lock := fmt.Sprint(key, ".", round)
			if isTaken, err := client.SetNX(ctx, lock, "me", lease).Result(); err != nil {
				return nil, err
			} else if !isTaken {
				return nil, errors.New("a free lock was refused")
			}
			return round, client.Eval(ctx, unlock, []string{lock}, "me").Err()
		case "pop":
			reply, err := client.BLPop(ctx, blockTime(), key).Result()
			if errors.Is(err, redis.Nil) {
				return nil, nil
			} else if err != nil {
				return nil, err
			}
			return reply[1], nil
		case "publish":
			return client.Publish(ctx, key, "hello").Result()
		case "subscribe":
			return listen(client.Subscribe(ctx, prefix+"news"))
		case "ssubscribe":
			return listen(client.SSubscribe(ctx, prefix+"shard-news"))
		case "cache":
			return client.Get(ctx, prefix+"version").Result()
		}
		panic(c.name)
	}, err
}
