package main

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// Connections and sessions are kept, so that only the benchmark's warm-up pays for them.
var (
	clients  []*etcd.Client
	sessions = map[[2]int]*concurrency.Session{}
)

func sessionOf(client, task int) *concurrency.Session {
	for len(clients) <= client {
		clients = append(clients, connect())
	}
	key := [2]int{client, task}
	if sessions[key] == nil {
		sessions[key] = newSession(clients[client])
	}
	return sessions[key]
}

// Runs the benchmark's load, which dev/bench/src/consensus/contest.rs describes.
func contend(name string, arguments []string) string {
	number := func(index int) int { return must(strconv.Atoi(arguments[index])) }
	hold, length := time.Duration(number(2))*time.Millisecond, time.Duration(number(3))*time.Millisecond
	mutexes := make([]*concurrency.Mutex, number(1))
	for task := range mutexes {
		mutexes[task] = concurrency.NewMutex(sessionOf(task%number(0), task), name)
	}
	var group sync.WaitGroup
	times, start := make([][]time.Duration, len(mutexes)), time.Now()
	for task, mutex := range mutexes {
		group.Go(func() {
			for asked := time.Since(start); asked < length; asked = time.Since(start) {
				check(mutex.Lock(background))
				acquired := time.Since(start)
				time.Sleep(hold)
				times[task] = append(times[task], asked, acquired, time.Since(start))
				check(mutex.Unlock(background))
				time.Sleep(hold / 4)
			}
		})
	}
	group.Wait()
	var reply strings.Builder
	for _, own := range times {
		for _, moment := range own {
			fmt.Fprintf(&reply, "%d ", moment)
		}
	}
	return reply.String()
}
