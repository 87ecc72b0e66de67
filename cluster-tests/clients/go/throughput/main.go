// Calls through etcd's Go client, in a closed loop or at a fixed rate, for scripts/bench. It prints the number of calls, the
// seconds that they took, and their p99 in milliseconds.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const keys = 10_000

var (
	call        = flag.String("call", "put", "put, get, list, page or txn-list")
	callers     = flag.Int("callers", 256, "concurrent calls")
	connections = flag.Int("connections", 16, "connections, which are spread over the endpoints")
	valueBytes  = flag.Int("value-bytes", 256, "the size of a put")
	duration    = flag.Duration("duration", 5*time.Second, "how long to send calls")
	interval    = flag.Duration("interval", 0, "each caller starts a call this often, even if its earlier ones haven't ended")
	retries     = flag.Bool("retry", false, "repeat a failed call until the end, instead of exiting")
	prefix      = flag.String("prefix", "bench/", "what the keys of puts and gets begin with")
)

// send uses the same keys and values as cluster-tests/benchmarks/load.rs.
func send(client *clientv3.Client, value []byte, random *rand.ChaCha8) error {
	ctx, key := context.Background(), fmt.Sprintf("%s%016x", *prefix, rand.Uint64N(keys)*0x9e3779b97f4a7c15)
	var options []clientv3.OpOption
	switch *call {
	case "put":
		random.Read(value[:len(value)/2])
		_, err := client.Put(ctx, key, string(value))
		return err
	case "list":
		key, options = "bench/", append(options, clientv3.WithPrefix())
	case "page":
		options = append(options, clientv3.WithRange("bench0"), clientv3.WithLimit(500))
	case "txn-list":
		_, err := client.Txn(ctx).Then(clientv3.OpPut("flood", "v"), clientv3.OpGet("bench/", clientv3.WithPrefix())).Commit()
		return err
	}
	found, err := client.Get(ctx, key, options...)
	if err == nil && found.Count == 0 {
		log.Fatal(key, " is missing")
	}
	return err
}

// newCall returns a function that sends one call. It must not be used concurrently.
func newCall(client *clientv3.Client, end time.Time) func() {
	value := bytes.Repeat([]byte("v"), *valueBytes)
	random := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032d", rand.Uint64())))
	return func() {
		err := send(client, value, random)
		for err != nil && *retries && time.Now().Before(end) {
			err = send(client, value, random)
		}
		if err != nil && !*retries {
			log.Fatal(err)
		}
	}
}

func closedLoop(client *clientv3.Client, end time.Time) (latencies []time.Duration) {
	call := newCall(client, end)
	for begun := time.Now(); begun.Before(end); begun = time.Now() {
		call()
		latencies = append(latencies, time.Since(begun))
	}
	return latencies
}

// openLoop measures each call from when it was due, so that a stall counts for every call that it delays.
func openLoop(client *clientv3.Client, end time.Time) []time.Duration {
	first := time.Now().Add(rand.N(*interval))
	latencies := make([]time.Duration, end.Sub(first) / *interval)
	var calls sync.WaitGroup
	for number := range latencies {
		due := first.Add(time.Duration(number) * *interval)
		time.Sleep(time.Until(due))
		calls.Go(func() {
			newCall(client, end)()
			latencies[number] = time.Since(due)
		})
	}
	calls.Wait()
	return latencies
}

func main() {
	flag.Parse()
	if flag.NArg() == 0 || !slices.Contains([]string{"put", "get", "list", "page", "txn-list"}, *call) {
		log.Fatal("usage: throughput [FLAGS] ENDPOINT...")
	}
	time.AfterFunc(*duration+time.Minute, func() { log.Fatal("a call got no response") })
	clients := make([]*clientv3.Client, *connections)
	for number := range clients {
		endpoints := []string{flag.Arg(number % flag.NArg())}
		client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
		if err != nil {
			log.Fatal(err)
		}
		// Otherwise the p99 of a few hundred calls would be the time to connect.
		if _, err := client.Get(context.Background(), "warm-up", clientv3.WithSerializable()); err != nil {
			log.Fatal(err)
		}
		clients[number] = client
	}
	loop := closedLoop
	if *interval > 0 {
		loop = openLoop
	}
	var all sync.WaitGroup
	latencies := make([][]time.Duration, *callers)
	begun := time.Now()
	for number := range latencies {
		all.Go(func() { latencies[number] = loop(clients[number%len(clients)], begun.Add(*duration)) })
	}
	all.Wait()
	took := time.Since(begun)
	sorted := slices.Concat(latencies...)
	slices.Sort(sorted)
	fmt.Println(len(sorted), took.Seconds(), sorted[len(sorted)*99/100].Seconds()*1000)
}
