package main

import (
	"context"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const lease = 30 * time.Second

type acquire func() (release func())

type client struct {
	lock func(name string, task int, contended bool) acquire
	// Reads and writes a counter, in two round trips.
	increment func(key string)
	close     func()
}

var clients = map[string]func(server *url.URL) client{
	"redsync":     connectRedsync,
	"rueidislock": connectRueidislock,
	"etcd-go":     connectEtcd,
}

var background = context.Background()

func connectRedsync(server *url.URL) client {
	// No task waits for a connection.
	pool := redis.NewClient(&redis.Options{Addr: server.Host, PoolSize: 64})
	locks := redsync.New(goredis.NewPool(pool))
	return client{
		lock: func(name string, _ int, _ bool) acquire {
			mutex := locks.NewMutex(name, redsync.WithExpiry(lease), redsync.WithTries(1_000))
			release := func() { must(mutex.Unlock()) }
			return func() func() {
				check(mutex.Lock())
				return release
			}
		},
		increment: func(key string) {
			value, err := pool.Get(background, key).Int64()
			if err != redis.Nil {
				check(err)
			}
			check(pool.Set(background, key, value+1, 0).Err())
		},
		close: func() { check(pool.Close()) },
	}
}

func connectRueidislock(server *url.URL) client {
	option := rueidis.ClientOption{InitAddress: []string{server.Host}, PipelineMultiplex: -1}
	data := must(rueidis.NewClient(option))
	info := must(data.Do(background, data.B().Info().Build()).ToString())
	newLocker := func(noLoop bool) rueidislock.Locker {
		return must(rueidislock.NewLocker(rueidislock.LockerOption{
			ClientOption: option,
			KeyValidity:  lease,
			// One key per lock instead of three, since there is one server.
			KeyMajority:    1,
			NoLoopTracking: noLoop,
			// The request timeout. A busy machine exceeds the default of 20 ms.
			TryNextAfter: 2 * time.Second,
		}))
	}
	// NoLoopTracking is faster, but makes the worst wait under contention several times longer. It needs Redis 7.
	ordinary, noLoop := newLocker(false), newLocker(!strings.Contains(info, "redis_version:6."))
	return client{
		lock: func(name string, _ int, contended bool) acquire {
			locker := noLoop
			if contended {
				locker = ordinary
			}
			return func() func() { return acquireRueidislock(locker, name) }
		},
		increment: func(key string) {
			value, err := data.Do(background, data.B().Get().Key(key).Build()).AsInt64()
			if !rueidis.IsRedisNil(err) {
				check(err)
			}
			check(data.Do(background, data.B().Set().Key(key).Value(strconv.FormatInt(value+1, 10)).Build()).Error())
		},
		close: func() {
			ordinary.Close()
			noLoop.Close()
			data.Close()
		},
	}
}

// A waiter sometimes misses the release and would then wait forever, so it starts over after 100 ms. A deadline on the
// context would also shorten the lease.
func acquireRueidislock(locker rueidislock.Locker, name string) (release func()) {
	for range 600 {
		waiting, cancel := context.WithCancel(background)
		timer := time.AfterFunc(100*time.Millisecond, cancel)
		_, release, err := locker.WithContext(waiting, name)
		if timer.Stop() {
			check(err)
			return release
		}
		if err == nil {
			release()
		}
	}
	panic("timed out waiting for " + name)
}

func connectEtcd(server *url.URL) client {
	connection := must(etcd.New(etcd.Config{Endpoints: []string{server.Host}}))
	// Each task has its own session, because two mutexes of one session do not exclude each other.
	var sessions sync.Map
	return client{
		lock: func(name string, task int, _ bool) acquire {
			session, exists := sessions.Load(task)
			if !exists {
				session = must(concurrency.NewSession(connection, concurrency.WithTTL(int(lease.Seconds()))))
				sessions.Store(task, session)
			}
			mutex := concurrency.NewMutex(session.(*concurrency.Session), server.Path+"/"+name)
			release := func() { check(mutex.Unlock(background)) }
			return func() func() {
				check(mutex.Lock(background))
				return release
			}
		},
		close: func() {
			// A session that expired later would add a write to another contender's turn.
			for _, session := range sessions.Range {
				check(session.(*concurrency.Session).Close())
			}
			check(connection.Close())
		},
	}
}
