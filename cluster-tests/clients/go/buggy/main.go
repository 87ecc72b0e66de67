// A variant of the example service with one planted bug, which the laboratory must find. Don't copy it.
//
// The argument is the name of a finding, or "none". The leader turns orders into jobs, and publishes its progress under
// service/config/. Every copy keeps a view of those keys, and counts jobs under a lock.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	created = "service/created"
	total   = "service/total"
	jobs    = "service/jobs/"
	config  = "service/config/"

	ttlSeconds  = 5
	stepTimeout = 3 * time.Second
	pace        = 250 * time.Millisecond

	unfencedWrite = "unfenced-write"
	lostUpdate    = "lost-update"
	appliedTwice  = "applied-twice"
	staleView     = "stale-view"
)

type service struct {
	*clientv3.Client
	bug    string
	orders int
}

func main() {
	if len(os.Args) != 2 || !slices.Contains([]string{"none", unfencedWrite, lostUpdate, appliedTwice, staleView}, os.Args[1]) {
		log.Fatal("name a finding, or none")
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","),
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
		Logger:               zap.NewNop(),
	})
	if err != nil {
		log.Fatal(err)
	}
	s := &service{Client: client, bug: os.Args[1]}
	go repeat("leading", s.lead)
	go repeat("following the configuration", s.mirror)
	repeat("doing a job", s.doJob)
}

func repeat(what string, step func(context.Context) error) {
	for {
		if err := step(clientv3.WithRequireLeader(context.Background())); err != nil {
			log.Printf("%s: %v", what, err)
		}
		time.Sleep(2 * pace)
	}
}

func (s *service) lead(ctx context.Context) error {
	session, held, err := s.begin(ctx)
	if err != nil {
		return err
	}
	defer session.Close()
	election := concurrency.NewElection(session, "service/leader")
	if err := election.Campaign(held, strconv.Itoa(os.Getpid())); err != nil {
		return err
	}
	fence := []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())}
	if s.bug == unfencedWrite {
		fence, held = nil, ctx
	}
	for held.Err() == nil {
		s.orders++
		order := fmt.Sprintf("order-%d-%d", os.Getpid(), s.orders)
		err := s.createJob(held, fence, order)
		for err != nil && s.bug == appliedTwice && held.Err() == nil {
			err = s.createJob(held, fence, order)
		}
		if err != nil {
			log.Printf("creating a job: %v", err)
		}
		time.Sleep(pace)
	}
	return nil
}

func (s *service) createJob(ctx context.Context, fence []clientv3.Cmp, order string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	last, isUnchanged, err := s.counter(ctx, created)
	if err != nil {
		return err
	}
	number := strconv.Itoa(last + 1)
	_, err = s.Txn(ctx).If(append(fence, isUnchanged)...).Then(
		clientv3.OpPut(created, number),
		clientv3.OpPut(fmt.Sprintf("%s%010d", jobs, last+1), order),
		clientv3.OpPut(fmt.Sprintf("%sshard-%d", config, last%4), number),
	).Commit()
	return err
}

func (s *service) doJob(ctx context.Context) error {
	session, held, err := s.begin(ctx)
	if err != nil {
		return err
	}
	defer session.Close()
	held, cancel := context.WithTimeout(held, stepTimeout)
	defer cancel()
	lock := concurrency.NewMutex(session, "service/lock")
	if err := lock.Lock(held); err != nil {
		return err
	}
	oldest, err := s.Get(held, jobs, clientv3.WithPrefix(), clientv3.WithLimit(1))
	if err != nil || len(oldest.Kvs) == 0 {
		return err
	}
	job := string(oldest.Kvs[0].Key)
	isOpen := clientv3.Compare(clientv3.ModRevision(job), "=", oldest.Kvs[0].ModRevision)
	if s.bug == lostUpdate {
		done, err := s.Txn(held).If(lock.IsOwner(), isOpen).Then(clientv3.OpDelete(job)).Commit()
		if err != nil || !done.Succeeded {
			return err
		}
		if err := lock.Unlock(held); err != nil {
			return err
		}
		sum, _, err := s.counter(held, total)
		if err == nil {
			_, err = s.Put(held, total, strconv.Itoa(sum+1))
		}
		return err
	}
	sum, isUnchanged, err := s.counter(held, total)
	if err != nil {
		return err
	}
	_, err = s.Txn(held).If(lock.IsOwner(), isOpen, isUnchanged).
		Then(clientv3.OpDelete(job), clientv3.OpPut(total, strconv.Itoa(sum+1))).Commit()
	return err
}

// mirror reads the configuration, and applies its changes until the watch ends.
func (s *service) mirror(ctx context.Context) error {
	read, err := s.Get(ctx, config, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	view := map[string][]byte{}
	for _, pair := range read.Kvs {
		view[string(pair.Key)] = pair.Value
	}
	for from := read.Header.Revision + 1; ; from = 0 {
		for changes := range s.Watch(ctx, config, clientv3.WithPrefix(), clientv3.WithRev(from)) {
			for _, event := range changes.Events {
				view[string(event.Kv.Key)] = event.Kv.Value
			}
		}
		if s.bug != staleView {
			return nil
		}
		time.Sleep(pace)
	}
}

// begin starts a session. The context that it returns ends with the session.
func (s *service) begin(ctx context.Context) (*concurrency.Session, context.Context, error) {
	step, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	lease, err := s.Grant(step, ttlSeconds)
	if err != nil {
		return nil, nil, err
	}
	session, err := concurrency.NewSession(s.Client, concurrency.WithLease(lease.ID), concurrency.WithTTL(ttlSeconds))
	if err != nil {
		return nil, nil, err
	}
	held, lost := context.WithCancel(ctx)
	go func() {
		<-session.Done()
		lost()
	}()
	return session, held, nil
}

// counter returns a counter's value, and the comparison that it still has that value.
func (s *service) counter(ctx context.Context, key string) (int, clientv3.Cmp, error) {
	value, revision := 0, int64(0)
	read, err := s.Get(ctx, key)
	if err == nil && len(read.Kvs) > 0 {
		value, err = strconv.Atoi(string(read.Kvs[0].Value))
		revision = read.Kvs[0].ModRevision
	}
	return value, clientv3.Compare(clientv3.ModRevision(key), "=", revision), err
}
