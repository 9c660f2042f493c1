// Runs redsync calls from standard input, one request and one reply per line. The arguments are the nodes, each
// HOST:PORT.
//
// A request is `NUMBER THREAD lock METHOD NAME ARGUMENT...`, with times in milliseconds. Its reply is `NUMBER ok VALUE` or
// `NUMBER error TEXT`. Requests run concurrently; the owner of a lock is its thread.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	connections "github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

type driver struct {
	redsync *redsync.Redsync
	access  sync.Mutex
	mutexes map[string]*redsync.Mutex
}

// acquire LIFETIME WAIT, with a WAIT of 0 for one attempt.
func (driver *driver) acquire(key, name string, lifetime, wait time.Duration) (string, error) {
	context, cancel := context.WithTimeout(context.Background(), max(wait, lifetime))
	defer cancel()
	tries := 1
	if wait > 0 {
		tries = int(wait/(20*time.Millisecond)) + 1
	}
	mutex := driver.redsync.NewMutex(
		name,
		redsync.WithExpiry(lifetime),
		redsync.WithTries(tries),
		redsync.WithRetryDelay(20*time.Millisecond),
	)
	if err := mutex.LockContext(context); err != nil {
		var taken *redsync.ErrTaken
		if errors.Is(err, redsync.ErrFailed) || errors.As(err, &taken) {
			return "false", nil
		}
		return "", err
	}
	driver.access.Lock()
	defer driver.access.Unlock()
	driver.mutexes[key] = mutex
	return "true", nil
}

func (driver *driver) perform(thread, method, name string, arguments []string) (string, error) {
	var times []time.Duration
	for _, argument := range arguments {
		number, err := strconv.Atoi(argument)
		if err != nil {
			return "", err
		}
		times = append(times, time.Duration(number)*time.Millisecond)
	}
	key := thread + " " + name
	if method == "acquire" && len(times) == 2 {
		return driver.acquire(key, name, times[0], times[1])
	}
	driver.access.Lock()
	mutex := driver.mutexes[key]
	driver.access.Unlock()
	if mutex == nil {
		return "", errors.New("this thread has no such lock")
	}
	switch method {
	case "extend":
		done, err := mutex.Extend()
		return strconv.FormatBool(done), err
	case "release":
		done, err := mutex.Unlock()
		return strconv.FormatBool(done), err
	case "value":
		return mutex.Value(), nil
	}
	return "", errors.New("no method: " + method)
}

func main() {
	var nodes []connections.Pool
	for _, address := range os.Args[1:] {
		nodes = append(nodes, goredis.NewPool(redis.NewClient(&redis.Options{Addr: address})))
	}
	driver := &driver{redsync: redsync.New(nodes...), mutexes: map[string]*redsync.Mutex{}}
	var output sync.Mutex
	reply := func(line string) {
		output.Lock()
		defer output.Unlock()
		fmt.Println(strings.ReplaceAll(line, "\n", " "))
	}
	reply("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		go func() {
			value, err := driver.perform(words[1], words[3], words[4], words[5:])
			if err != nil {
				reply(fmt.Sprintf("%s error %T: %v", words[0], err, err))
				return
			}
			reply(words[0] + " ok " + value)
		}()
	}
}
