// Runs the benchmark's loads with the library that its argument names, one goroutine per task. dev/bench/src/worker.rs
// describes the protocol.
package main

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	work         = 5 * time.Millisecond
	longestPause = 80 * time.Millisecond
)

func main() {
	connected := client{close: func() {}}
	for requests := bufio.NewScanner(os.Stdin); requests.Scan(); {
		words, reply := strings.Fields(requests.Text()), ""
		if words[0] == "connect" {
			connected.close()
			connected = clients[os.Args[1]](must(url.Parse(words[1])))
		} else {
			length, tasks := must(time.ParseDuration(words[2]+"ms")), must(strconv.Atoi(words[4]))
			reply = load(connected, words[1], length, tasks, words[5], words[6])
		}
		fmt.Println("ok", reply)
	}
}

func load(client client, name string, length time.Duration, tasks int, names, section string) string {
	var isOver, isHeld atomic.Bool
	var pairsInTime atomic.Int64
	var group sync.WaitGroup
	longestWait, isShared, start := make([]time.Duration, tasks), names == "One", time.Now()
	isContended := isShared && (tasks > 1 || strings.HasPrefix(section, "Work"))
	for task := range tasks {
		group.Go(func() {
			own := name
			if !isShared {
				own += ":" + strconv.Itoa(task)
			}
			acquire, counter := client.lock(own, task, isContended), own+":counter"
			for pair := 0; ; pair++ {
				if names == "Fresh" {
					acquire = client.lock(own+":"+strconv.Itoa(pair), task, false)
				}
				requested := time.Now()
				release := acquire()
				longestWait[task] = max(longestWait[task], time.Since(requested))
				if isShared && isHeld.Swap(true) {
					panic("two holders")
				}
				switch section {
				case "Yield":
					runtime.Gosched()
				case "TwoRoundTrips":
					client.increment(counter)
				case "Work", "WorkThenPause":
					time.Sleep(work)
				}
				if isShared {
					isHeld.Store(false)
				}
				release()
				if isOver.Load() {
					pairsInTime.Add(int64(pair))
					return
				}
				if section == "WorkThenPause" {
					time.Sleep(rand.N(longestPause))
				}
			}
		})
	}
	time.Sleep(length)
	isOver.Store(true)
	elapsed := time.Since(start)
	group.Wait()
	return fmt.Sprintf("%d %d %d", pairsInTime.Load(), elapsed, slices.Max(longestWait))
}

// Any error ends the program, because it would invalidate the measurement.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
