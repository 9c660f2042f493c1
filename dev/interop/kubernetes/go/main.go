// Campaigns with client-go until standard input ends, and then resigns. It prints "leading" when it is elected.
//
// The arguments are the server's URL, the namespace, the Lease's name, and its duration in seconds. The other times have
// the usual proportions: with a duration of 15 s, a renewal may take 10 s, and attempts are 2 s apart.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
)

func main() {
	duration, err := time.ParseDuration(os.Args[4] + "s")
	if err != nil {
		panic(err)
	}
	running, stop := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	leaderelection.RunOrDie(running, leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			Client:     coordination.NewForConfigOrDie(&rest.Config{Host: os.Args[1]}),
			LeaseMeta:  meta.ObjectMeta{Namespace: os.Args[2], Name: os.Args[3]},
			LockConfig: resourcelock.ResourceLockConfig{Identity: fmt.Sprint("peer-", os.Getpid())},
		},
		LeaseDuration:   duration,
		RenewDeadline:   duration * 10 / 15,
		RetryPeriod:     duration * 2 / 15,
		ReleaseOnCancel: true,
		Callbacks: leaderelection.LeaderCallbacks{
			OnStartedLeading: func(context.Context) { fmt.Println("leading") },
			OnStoppedLeading: func() {},
		},
	})
}
