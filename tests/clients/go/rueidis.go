package main

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/rueidis"
)

func connectRueidis(c cell) (rueidis.Client, error) {
	options := rueidis.ClientOption{InitAddress: c.addresses(), Username: user, Password: password, TLSConfig: tlsConfig()}
	switch c.route {
	case "sentinel":
		options.Sentinel = rueidis.SentinelOption{MasterSet: "cache", TLSConfig: tlsConfig()}
	case "primary":
		options.InitAddress = options.InitAddress[:1]
	}
	if hasTimeouts {
		options.AlwaysPipelining = true
		options.ConnWriteTimeout = timeout
		options.Dialer.Timeout = timeout
		options.Sentinel.Dialer = options.Dialer
		options.Sentinel.Dialer.KeepAlive = time.Second
		options.ClusterOption.ShardsRefreshInterval = timeout
	}
	return rueidis.NewClient(options)
}

func prepareRueidis(c cell) (step, error) {
	client, err := shared(c, connectRueidis)
	if err != nil {
		return nil, err
	}
	key := prefix + c.name
	receive := func(message rueidis.PubSubMessage) { c.report(message.Message, nil) }
	return func(ctx context.Context, round int) (any, error) {
		build := client.B()
		switch c.work {
		case "counter":
			return client.Do(ctx, build.Incr().Key(key).Build()).AsInt64()
		case "lock":
			lock := fmt.Sprint(key, ".", round)
			if err := client.Do(ctx, build.Set().Key(lock).Value("me").Nx().Px(lease).Build()).Error(); err != nil {
				return nil, err
			}
			return round, client.Do(ctx, build.Eval().Script(unlock).Numkeys(1).Key(lock).Arg("me").Build()).Error()
		case "pop":
			reply, err := client.Do(ctx, build.Blpop().Key(key).Timeout(blockTime().Seconds()).Build()).AsStrSlice()
			if rueidis.IsRedisNil(err) {
				return nil, nil
			} else if err != nil {
				return nil, err
			}
			return reply[1], nil
		case "publish":
			return client.Do(ctx, build.Publish().Channel(key).Message("hello").Build()).AsInt64()
		case "subscribe":
			return nil, client.Receive(ctx, build.Subscribe().Channel(prefix+"news").Build(), receive)
		case "ssubscribe":
			return nil, client.Receive(ctx, build.Ssubscribe().Channel(prefix+"shard-news").Build(), receive)
		case "cache":
			return client.DoCache(ctx, build.Get().Key(prefix+"version").Cache(), time.Hour).ToString()
		}
		panic(c.name)
	}, nil
}
