// A closed loop of puts or gets through etcd's Go client, for the scenario go-client of scripts/bench. It prints the number
// of calls, the seconds that they took, and their p99 in milliseconds. Any error ends it.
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

const (
	callers     = 256
	connections = 16
	keys        = 10_000
	valueBytes  = 256
)

var (
	call     = flag.String("call", "put", "put or get")
	duration = flag.Duration("duration", 5*time.Second, "how long to send calls")
)

// loop uses the same keys and values as cluster-tests/src/bench/load.rs.
func loop(client *clientv3.Client, end time.Time) (latencies []time.Duration) {
	value := bytes.Repeat([]byte("v"), valueBytes)
	random := rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032d", rand.Uint64())))
	for begun := time.Now(); begun.Before(end); begun = time.Now() {
		key := fmt.Sprintf("bench/%016x", rand.Uint64N(keys)*0x9e3779b97f4a7c15)
		if *call == "put" {
			random.Read(value[:valueBytes/2])
			if _, err := client.Put(context.Background(), key, string(value)); err != nil {
				log.Fatal(err)
			}
		} else if found, err := client.Get(context.Background(), key); err != nil || found.Count != 1 {
			log.Fatal("cannot read ", key, ": ", err)
		}
		latencies = append(latencies, time.Since(begun))
	}
	return latencies
}

func main() {
	flag.Parse()
	if flag.NArg() == 0 || (*call != "put" && *call != "get") {
		log.Fatal("usage: throughput [-call put|get] [-duration 5s] ENDPOINT...")
	}
	time.AfterFunc(*duration+time.Minute, func() { log.Fatal("a call got no response") })
	var clients [connections]*clientv3.Client
	for number := range clients {
		endpoints := []string{flag.Arg(number % flag.NArg())}
		client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
		if err != nil {
			log.Fatal(err)
		}
		clients[number] = client
	}
	var all sync.WaitGroup
	var latencies [callers][]time.Duration
	begun := time.Now()
	for number := range latencies {
		all.Go(func() { latencies[number] = loop(clients[number%connections], begun.Add(*duration)) })
	}
	all.Wait()
	took := time.Since(begun)
	sorted := slices.Concat(latencies[:]...)
	slices.Sort(sorted)
	fmt.Println(len(sorted), took.Seconds(), sorted[len(sorted)*99/100].Seconds()*1000)
}
