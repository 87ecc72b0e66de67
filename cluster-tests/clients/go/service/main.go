// A service that neither repeats nor loses work, whatever happens to the cluster. Run several copies of it.
//
//   - An election picks the copy that creates jobs: service/jobs/1, service/jobs/2, and so on.
//   - Under a lock, each copy takes the oldest job, and adds its number to service/total.
//   - The configuration is watched. When service/config/state is "draining", the copies finish the jobs and exit.
//
// Each step is one transaction, which checks the lock and everything that the step has read. So after any error, even one with an
// unknown outcome, it is safe to begin the step again.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	created = "service/created"
	total   = "service/total"
	jobs    = "service/jobs/"
	state   = "service/config/state"

	// How long a copy that has died blocks the others.
	ttlSeconds = 5
	// Every step has a deadline, because a call to a silent member would otherwise wait until a ping fails.
	stepTimeout = 3 * time.Second
	pace        = 500 * time.Millisecond
)

func main() {
	client, err := connect()
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	// A member that is cut off then ends a watch and rejects a call, instead of staying silent.
	ctx := clientv3.WithRequireLeader(context.Background())

	running, drain := context.WithCancel(ctx)
	go func() {
		awaitDraining(ctx, client)
		drain()
	}()
	resigned := make(chan struct{})
	go func() {
		for running.Err() == nil {
			report("leading", lead(running, client))
		}
		close(resigned)
	}()
	for {
		mayEnd := isClosed(resigned)
		hadJob, err := doJob(ctx, client)
		if mayEnd && !hadJob && err == nil {
			return
		}
		if !hadJob || err != nil {
			report("doing a job", err)
		}
	}
}

func connect() (*clientv3.Client, error) {
	config := clientv3.Config{
		// All members, so that the client can move on.
		Endpoints: strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ","),
		// Pings find a member whose machine has died. gRPC allows no shorter interval.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
		Logger:               zap.NewNop(),
	}
	if ca := os.Getenv("ETCDCTL_CACERT"); ca != "" {
		files := transport.TLSInfo{TrustedCAFile: ca, CertFile: os.Getenv("ETCDCTL_CERT"), KeyFile: os.Getenv("ETCDCTL_KEY")}
		tls, err := files.ClientConfig()
		if err != nil {
			return nil, err
		}
		config.TLS = tls
	}
	return clientv3.New(config)
}

// awaitDraining reads the key and watches it from that revision on. It reads again whenever the watch ends, which also handles a
// compaction.
func awaitDraining(ctx context.Context, client *clientv3.Client) {
	for {
		step, cancel := context.WithTimeout(ctx, stepTimeout)
		read, err := client.Get(step, state)
		cancel()
		if err == nil {
			if len(read.Kvs) > 0 && string(read.Kvs[0].Value) == "draining" {
				return
			}
			watching, cancel := context.WithCancel(ctx)
			changes := <-client.Watch(watching, state, clientv3.WithRev(read.Header.Revision+1))
			cancel()
			err = changes.Err()
		}
		report("watching the configuration", err)
	}
}

// lead campaigns, and creates jobs until the session or the context ends.
func lead(ctx context.Context, client *clientv3.Client) error {
	session, ctx, end, err := begin(ctx, client)
	if err != nil {
		return err
	}
	defer end()
	election := concurrency.NewElection(session, "service/leader")
	if err := election.Campaign(ctx, strconv.Itoa(os.Getpid())); err != nil {
		return err
	}
	log.Println(os.Getpid(), "leads, with the token", election.Rev())
	leads := clientv3.Compare(clientv3.CreateRevision(election.Key()), "=", election.Rev())
	for ctx.Err() == nil {
		stillLeads, err := createJob(ctx, client, leads)
		if !stillLeads && err == nil {
			break
		}
		report("creating a job", err)
	}
	return nil
}

func createJob(ctx context.Context, client *clientv3.Client, leads clientv3.Cmp) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	last, isUnchanged, err := counter(ctx, client, created)
	if err != nil {
		return false, err
	}
	number := strconv.Itoa(last + 1)
	create := []clientv3.Op{clientv3.OpPut(fmt.Sprintf("%s%010d", jobs, last+1), number), clientv3.OpPut(created, number)}
	done, err := client.Txn(ctx).If(leads).Then(clientv3.OpTxn([]clientv3.Cmp{isUnchanged}, create, nil)).Commit()
	return err == nil && done.Succeeded, err
}

// doJob returns whether there was a job.
func doJob(ctx context.Context, client *clientv3.Client) (bool, error) {
	session, ctx, end, err := begin(ctx, client)
	if err != nil {
		return false, err
	}
	// This releases the lock too.
	defer end()
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	lock := concurrency.NewMutex(session, "service/lock")
	if err := lock.Lock(ctx); err != nil {
		return false, err
	}
	oldest, err := client.Get(ctx, jobs, clientv3.WithPrefix(), clientv3.WithLimit(1))
	if err != nil || len(oldest.Kvs) == 0 {
		return false, err
	}
	job := oldest.Kvs[0]
	number, err := strconv.Atoi(string(job.Value))
	if err != nil {
		return true, err
	}
	sum, isUnchanged, err := counter(ctx, client, total)
	if err != nil {
		return true, err
	}
	isOpen := clientv3.Compare(clientv3.ModRevision(string(job.Key)), "=", job.ModRevision)
	_, err = client.Txn(ctx).If(lock.IsOwner(), isUnchanged, isOpen).
		Then(clientv3.OpDelete(string(job.Key)), clientv3.OpPut(total, strconv.Itoa(sum+number))).Commit()
	return true, err
}

// begin starts a session. The context that it returns ends when the session is lost, and the function ends the session.
func begin(ctx context.Context, client *clientv3.Client) (*concurrency.Session, context.Context, func(), error) {
	step, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	lease, err := client.Grant(step, ttlSeconds)
	if err != nil {
		return nil, nil, nil, err
	}
	session, err := concurrency.NewSession(client, concurrency.WithLease(lease.ID), concurrency.WithTTL(ttlSeconds))
	if err != nil {
		return nil, nil, nil, err
	}
	held, lost := context.WithCancel(ctx)
	go func() {
		<-session.Done()
		lost()
	}()
	// If the lease can't be revoked, it expires.
	return session, held, func() { _ = session.Close() }, nil
}

// counter returns a counter's value, and the comparison that it still has that value.
func counter(ctx context.Context, client *clientv3.Client, key string) (int, clientv3.Cmp, error) {
	value, revision := 0, int64(0)
	read, err := client.Get(ctx, key)
	if err == nil && len(read.Kvs) > 0 {
		value, err = strconv.Atoi(string(read.Kvs[0].Value))
		revision = read.Kvs[0].ModRevision
	}
	return value, clientv3.Compare(clientv3.ModRevision(key), "=", revision), err
}

// report logs a step's error, and pauses before the next step.
func report(what string, err error) {
	if err != nil {
		log.Printf("%s: %v", what, err)
	}
	time.Sleep(pace)
}

func isClosed(channel chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}
