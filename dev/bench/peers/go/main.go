// Runs the benchmark's loads with redsync or rueidislock, one goroutine per task. dev/bench/src/peers.rs describes the
// protocol.
package main

import (
	"bufio"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

func main() {
	var connected client
	for requests := bufio.NewScanner(os.Stdin); requests.Scan(); {
		words, reply := strings.Fields(requests.Text()), ""
		switch words[0] {
		case "connect":
			connected = clients[words[1]](words[2], milliseconds(words[3]))
		case "load":
			reply = load(connected, words[1], must(strconv.Atoi(words[2])), words[3], words[4], milliseconds(words[5]))
		case "close":
			connected.close()
		default:
			panic("unknown request " + words[0])
		}
		fmt.Println("ok", reply)
	}
}

func load(client client, name string, tasks int, names, section string, duration time.Duration) string {
	var stop atomic.Bool
	var pairsInTime atomic.Int64
	var group sync.WaitGroup
	worst := make([]time.Duration, tasks)
	start, processor := time.Now(), processorNanos()
	for task := range tasks {
		group.Go(func() {
			own := name
			if names != "One" {
				own += ":" + strconv.Itoa(task)
			}
			acquire, counter := client.lockNamed(own, names == "One" && tasks > 1), own+":counter"
			for pair := 0; ; pair++ {
				if names == "Fresh" {
					acquire = client.lockNamed(own+":"+strconv.Itoa(pair), false)
				}
				asked := time.Now()
				release := acquire()
				worst[task] = max(worst[task], time.Since(asked))
				switch section {
				case "Yield":
					runtime.Gosched()
				case "TwoRoundTrips":
					client.increment(counter)
				}
				release()
				if stop.Load() {
					pairsInTime.Add(int64(pair))
					return
				}
			}
		})
	}
	time.Sleep(duration)
	stop.Store(true)
	elapsed := time.Since(start)
	group.Wait()
	return fmt.Sprintf("%d %d %d %d", pairsInTime.Load(), elapsed, processorNanos()-processor, slices.Max(worst))
}

func processorNanos() int64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return usage.Utime.Nano() + usage.Stime.Nano()
}

func milliseconds(word string) time.Duration {
	return must(time.ParseDuration(word + "ms"))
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
