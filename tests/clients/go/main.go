// Command load runs the cells of the Go clients. ../README.md describes the arguments and the output.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	timeout = 2 * time.Second
	lease   = 10 * time.Minute
	unlock  = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0"
)

var (
	user        = os.Getenv("LOAD_USER")
	password    = os.Getenv("LOAD_PASSWORD")
	prefix      = os.Getenv("LOAD_PREFIX")
	hasTimeouts = os.Getenv("LOAD_TIMEOUTS") == "yes"
	paceMillis  atomic.Int64
	clients     sync.Map
)

// A step is one round of a cell's work. It returns the value to report, or nil.
type step func(ctx context.Context, round int) (any, error)

type cell struct{ name, client, route, work string }

func main() {
	paceMillis.Store(200)
	for _, name := range os.Args[1:] {
		parts := strings.Split(name, "/")
		go cell{name, parts[0], parts[1], parts[2]}.run()
	}
	for {
		var pace int64
		if _, err := fmt.Scan(&pace); err != nil {
			return
		}
		paceMillis.Store(pace)
	}
}

func (c cell) run() {
	prepare := map[string]func(cell) (step, error){"go-redis": prepareGoRedis, "rueidis": prepareRueidis}[c.client]
	next, err := prepare(c)
	for ; err != nil; next, err = prepare(c) {
		c.report(nil, err)
		time.Sleep(time.Second)
	}
	for round := 0; ; round++ {
		ctx, cancel := c.context()
		c.report(next(ctx, round))
		cancel()
		pause := time.Duration(paceMillis.Load()) * time.Millisecond
		if c.work == "pop" {
			// A consumer must be faster than the runner, which fills its queue.
			pause /= 4
		}
		time.Sleep(pause)
	}
}

// shared returns the client that the cells of one library and route share. A cache has a client of its own.
// With the manual's settings, so do the subscriptions of rueidis.
func shared[Client any](c cell, connect func(cell) (Client, error)) (Client, error) {
	subscribesApart := hasTimeouts && c.client == "rueidis" && strings.HasSuffix(c.work, "subscribe")
	key := fmt.Sprint(c.client, c.route, c.work == "cache", subscribesApart)
	once, _ := clients.LoadOrStore(key, sync.OnceValues(func() (Client, error) { return connect(c) }))
	client, err := once.(func() (Client, error))()
	if err != nil {
		clients.Delete(key)
	}
	return client, err
}

func (c cell) context() (context.Context, context.CancelFunc) {
	if hasTimeouts && !strings.HasSuffix(c.work, "subscribe") {
		return context.WithTimeout(context.Background(), timeout)
	}
	return context.Background(), func() {}
}

func (c cell) report(value any, err error) {
	if err != nil {
		fmt.Println(c.name, "error", strings.ReplaceAll(err.Error(), "\n", " "))
	} else if value != nil {
		fmt.Println(c.name, "ok", value)
	}
}

func (c cell) addresses() []string {
	return strings.Split(os.Getenv("LOAD_"+strings.ToUpper(c.route)), ",")
}

func blockTime() time.Duration {
	if hasTimeouts {
		return time.Second
	}
	return 30 * time.Second
}

func tlsConfig() *tls.Config {
	if os.Getenv("LOAD_TLS") == "yes" {
		return &tls.Config{}
	}
	return nil
}
