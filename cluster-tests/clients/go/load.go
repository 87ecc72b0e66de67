// Load from etcd's Go client for scripts/lib/sick_member.sh, which describes the protocol.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Each client picks a member for its watch and one for its lease, so some pick the sick one.
const clients = 8

// Concurrent requests disturb the order in which a client tries the members.
const writersPerClient = 2

var counted atomic.Int64

func marked(name string) bool {
	_, err := os.Stat(filepath.Join(os.Args[2], name))
	return err == nil
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func write(client *clientv3.Client, key string) {
	for pace := time.Tick(100 * time.Millisecond); !marked("stop"); <-pace {
		counts := marked("count")
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		_, put := client.Put(ctx, key, "value")
		_, get := client.Get(ctx, key)
		_, txn := client.Txn(ctx).Then(clientv3.OpGet(key)).Commit()
		cancel()
		if counts {
			must(counted.Add(3), errors.Join(put, get, txn))
		}
	}
}

// start opens a watch and a lease, and returns the rest of the client's work.
func start(key string) func() {
	ctx := context.Background()
	client := must(clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ","), Logger: zap.NewNop()}))
	lease := must(client.Grant(ctx, 8))
	must(client.KeepAlive(ctx, lease.ID))
	// With the option that Kubernetes uses.
	events := client.Watch(clientv3.WithRequireLeader(ctx), key, clientv3.WithRev(lease.Revision+1))
	return func() {
		var writers sync.WaitGroup
		for range writersPerClient {
			writers.Go(func() { write(client, key) })
		}
		writers.Wait()
		if marked("requests-only") {
			return
		}
		// Fails if the lease has expired.
		last := must(client.Put(ctx, key, "last", clientv3.WithLease(lease.ID))).Header.Revision
		for answer := range events {
			for _, event := range must(answer.Events, answer.Err()) {
				if event.Kv.ModRevision == last {
					return
				}
			}
		}
		log.Fatal("the watch ended")
	}
}

func main() {
	var all sync.WaitGroup
	for number := range clients {
		all.Go(start(fmt.Sprint("go/", number)))
	}
	fmt.Println("started")
	all.Wait()
	fmt.Println(counted.Load(), "requests")
}
