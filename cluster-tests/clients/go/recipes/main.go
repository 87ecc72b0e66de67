// Uses the mutex, the election or the STM of etcd's Go client correctly, so the laboratory must find nothing.
//
// Another task does what correct programs often do beside such a recipe: it writes keys without any comparison.
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const pace = 200 * time.Millisecond

var name = "copy-" + os.Getenv("QUORATE_COPY")

type recipe func(context.Context, *concurrency.Session) error

func main() {
	recipes := map[string]recipe{"mutex": count, "election": lead, "stm": transfer}
	if len(os.Args) != 2 || recipes[os.Args[1]] == nil {
		log.Fatal("name a recipe: mutex, election or stm")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","), Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	go beat(client)
	for {
		log.Printf("%s: %v", name, inSession(client, recipes[os.Args[1]]))
		time.Sleep(pace)
	}
}

// inSession registers this copy, and repeats a step until it fails or the session ends.
func inSession(client *clientv3.Client, step recipe) error {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(3))
	if err != nil {
		return err
	}
	defer session.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		<-session.Done()
		cancel()
	}()
	_, err = client.Put(ctx, fmt.Sprintf("workers/%x", session.Lease()), name, clientv3.WithLease(session.Lease()))
	for err == nil {
		time.Sleep(pace)
		err = step(ctx, session)
	}
	return err
}

// beat writes a key of its own, and one that all copies share.
func beat(client *clientv3.Client) {
	for now := range time.Tick(2 * pace) {
		for _, key := range []string{"status/" + name, "last-seen"} {
			if _, err := client.Put(context.Background(), key, now.Format(time.RFC3339Nano)); err != nil {
				log.Printf("%s: %v", name, err)
			}
		}
	}
}

func count(ctx context.Context, session *concurrency.Session) error {
	mutex := concurrency.NewMutex(session, "lock")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	read, err := session.Client().Get(ctx, "count")
	if err != nil {
		return err
	}
	old := ""
	if len(read.Kvs) > 0 {
		old = string(read.Kvs[0].Value)
	}
	if _, err := session.Client().Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("count", plus(old, 1))).Commit(); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

func lead(ctx context.Context, session *concurrency.Session) error {
	election := concurrency.NewElection(session, "leader")
	observing, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		for range concurrency.NewElection(session, "leader").Observe(observing) {
		}
	}()
	if err := election.Campaign(ctx, name); err != nil {
		return err
	}
	leads := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	for turn := range 25 {
		value := fmt.Sprintf("%s-%d", name, turn)
		if err := election.Proclaim(ctx, value); err != nil {
			return err
		}
		if _, err := session.Client().Txn(ctx).If(leads).Then(clientv3.OpPut("plan", value)).Commit(); err != nil {
			return err
		}
		time.Sleep(pace)
	}
	return election.Resign(ctx)
}

func transfer(ctx context.Context, session *concurrency.Session) error {
	accounts, amount := rand.Perm(3), 1+rand.IntN(9)
	_, err := concurrency.NewSTM(session.Client(), func(stm concurrency.STM) error {
		from, to := fmt.Sprint("accounts/", accounts[0]), fmt.Sprint("accounts/", accounts[1])
		stm.Put(from, plus(stm.Get(from), -amount))
		stm.Put(to, plus(stm.Get(to), amount))
		stm.Put("transfers", plus(stm.Get("transfers"), 1))
		return nil
	}, concurrency.WithAbortContext(ctx))
	return err
}

// plus treats a missing key as 0.
func plus(value string, step int) string {
	number, _ := strconv.Atoi(value)
	return strconv.Itoa(number + step)
}
