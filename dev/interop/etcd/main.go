// Runs calls of etcd's package concurrency from standard input. dev/interop/src/consensus.rs describes the requests.
//
// The arguments are the server's HOST:PORT and the session timeout in seconds.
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

	etcd "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var background = context.Background()

// Each contender has its own session, because two mutexes of one session do not exclude each other.
type contender struct {
	mutex    *concurrency.Mutex
	election *concurrency.Election
}

func connect() *etcd.Client {
	return must(etcd.New(etcd.Config{Endpoints: os.Args[1:2]}))
}

func newSession(client *etcd.Client) *concurrency.Session {
	return must(concurrency.NewSession(client, concurrency.WithTTL(must(strconv.Atoi(os.Args[2])))))
}

func (own contender) perform(thread, call string) any {
	switch call {
	case "mutex acquire":
		check(own.mutex.Lock(background))
		return own.mutex.Header().Revision
	case "mutex try":
		err := own.mutex.TryLock(background)
		return !errors.Is(err, concurrency.ErrLocked) && must(true, err)
	case "mutex release":
		return must("-", own.mutex.Unlock(background))
	case "election acquire":
		check(own.election.Campaign(background, thread))
		return own.election.Rev()
	case "election release":
		return must("-", own.election.Resign(background))
	case "election leader":
		return string(must(own.election.Leader(background)).Kvs[0].Value)
	case "election proclaim":
		return must("-", own.election.Proclaim(background, thread+"-again"))
	}
	panic("unknown request " + call)
}

func main() {
	client, contenders := connect(), map[[2]string]contender{}
	var output sync.Mutex
	reply := func(number string, value any) {
		output.Lock()
		defer output.Unlock()
		fmt.Println(number, "ok", value)
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		number, thread, call, name := words[0], words[1], words[2]+" "+words[3], words[4]
		own, exists := contenders[[2]string{thread, name}]
		if !exists {
			session := newSession(client)
			own = contender{concurrency.NewMutex(session, name), concurrency.NewElection(session, name)}
			contenders[[2]string{thread, name}] = own
		}
		go func() { reply(number, own.perform(thread, call)) }()
	}
}

// No caller expects an error, so any error ends the program.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
