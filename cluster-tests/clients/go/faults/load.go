package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// Puts and gets alternate, so there are 20 of each per second.
	requestInterval = 25 * ms
	requestTimeout  = 5 * time.Second
	leaseTTLSeconds = 10
	// The number of leases, and of watches, that start on each member.
	streamsPerMember = 2
	key              = "load"
	// If a request starts this late, the machine was too busy for the figures to be trusted.
	tolerableLateness = 250 * ms
)

var value = strings.Repeat("v", 100)

// A load is one client that knows all endpoints, and a plain one. It starts requests on a schedule, however slow the earlier ones are.
type load struct {
	client  *clientv3.Client
	stop    chan struct{}
	running sync.WaitGroup

	lostLeases atomic.Int64
	watches    []*watch

	lock          sync.Mutex
	requests      []request
	plainRequests []request
	lateness      time.Duration
}

type watch struct {
	revision atomic.Int64
	ended    atomic.Bool
}

func connect(endpoints ...string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: access.tls, Logger: zap.NewNop()})
	check(err, "create a client")
	return client
}

func startLoad() *load {
	var endpoints []string
	for number := 1; number <= members; number++ {
		endpoints = append(endpoints, clientURL(number))
	}
	l := &load{client: connect(endpoints...), stop: make(chan struct{})}
	watchdog := time.AfterFunc(setupTimeout, func() { log.Fatal("cannot open the leases and watches on every member") })
	defer watchdog.Stop()
	first, err := l.client.Put(context.Background(), key, value)
	check(err, "put the first value")
	spread(func(keep func(uint64) bool) { l.openWatch(first.Header.Revision, keep) })
	spread(l.openLease)
	l.running.Go(l.sendRequests)
	l.running.Go(l.sendPlainRequests)
	return l
}

// spread opens streams until each member has its share. The client picks the member, and leaving that to chance would
// make the figures of two runs incomparable.
func spread(open func(keep func(memberID uint64) bool)) {
	counts, total := map[uint64]int{}, 0
	for total < members*streamsPerMember {
		open(func(memberID uint64) bool {
			if counts[memberID] == streamsPerMember {
				time.Sleep(requestInterval)
				return false
			}
			counts[memberID]++
			total++
			return true
		})
	}
}

func (l *load) openWatch(revision int64, keep func(uint64) bool) {
	// A watcher of its own has a stream of its own.
	watcher := clientv3.NewWatcher(l.client)
	responses := watcher.Watch(clientv3.WithRequireLeader(context.Background()), key,
		clientv3.WithRev(revision), clientv3.WithCreatedNotify())
	created := <-responses
	check(created.Err(), "create a watch")
	require(created.Created, "cannot create a watch")
	if !keep(created.Header.MemberId) {
		watcher.Close()
		return
	}
	w := &watch{}
	l.watches = append(l.watches, w)
	go func() {
		var version int64
		var reason error
		for response := range responses {
			reason = response.Err()
			for _, event := range response.Events {
				if version++; event.Kv.Version != version {
					log.Fatalf("a watch skipped or repeated events: expected version %d, got %d", version, event.Kv.Version)
				}
				w.revision.Store(event.Kv.ModRevision)
			}
		}
		log.Printf("a watch ended: %v", reason)
		w.ended.Store(true)
	}()
}

func (l *load) openLease(keep func(uint64) bool) {
	lessor := clientv3.NewLease(l.client)
	lease, err := lessor.Grant(context.Background(), leaseTTLSeconds)
	check(err, "grant a lease")
	renewals, err := lessor.KeepAlive(context.Background(), lease.ID)
	check(err, "keep a lease alive")
	first := <-renewals
	require(first != nil, "cannot keep a lease alive")
	if !keep(first.MemberId) {
		lessor.Close()
		return
	}
	go func() {
		// The client closes the channel when the lease has expired, or has not been renewed for its whole TTL.
		for range renewals {
		}
		log.Print("a lease was lost")
		l.lostLeases.Add(1)
	}()
}

func (l *load) sendRequests() {
	due := time.Now()
	for isPut := true; ; isPut = !isPut {
		due = due.Add(requestInterval)
		select {
		case <-l.stop:
			return
		case <-time.After(time.Until(due)):
		}
		scheduled := due
		l.running.Go(func() { l.send(isPut, scheduled) })
	}
}

func (l *load) send(isPut bool, scheduled time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	it := request{isPut: isPut, began: time.Now()}
	if !isPut {
		_, it.err = l.client.Get(ctx, key)
	} else if response, err := l.client.Put(ctx, key, value); err == nil {
		it.revision = response.Header.Revision
	} else {
		it.err = err
	}
	it.ended = time.Now()
	l.lock.Lock()
	defer l.lock.Unlock()
	l.requests = append(l.requests, it)
	l.lateness = max(l.lateness, it.began.Sub(scheduled))
}

func (l *load) isHealthy() bool {
	l.lock.Lock()
	defer l.lock.Unlock()
	return len(l.requests) > 0 && l.lostLeases.Load() == 0 &&
		!slices.ContainsFunc(l.requests, func(it request) bool { return it.err != nil }) &&
		!slices.ContainsFunc(l.watches, func(it *watch) bool { return it.ended.Load() })
}

// finish stops the load, and waits for the requests that are under way.
func (l *load) finish(steps []time.Time) figures {
	end := time.Now()
	close(l.stop)
	// Counted now, so that a store with slow requests isn't observed for longer.
	lostLeases, endedWatches, stalledWatches := int(l.lostLeases.Load()), 0, 0
	l.lock.Lock()
	overdue := revisionAt(l.requests, end.Add(-requestTimeout))
	l.lock.Unlock()
	for _, it := range l.watches {
		if it.ended.Load() {
			endedWatches++
		} else if it.revision.Load() < overdue {
			stalledWatches++
		}
	}
	l.running.Wait()
	save("requests.tsv", l.requests, steps[0])
	save("plain-requests.tsv", l.plainRequests, steps[0])

	result := summarize(l.requests, steps, end)
	plainResult := summarize(l.plainRequests, steps, end)
	result.PlainRequests, result.PlainFailed = plainResult.Requests, plainResult.Failed
	result.LostLeases, result.EndedWatches = lostLeases, endedWatches
	if stalledWatches > 0 {
		result.Notes = append(result.Notes, fmt.Sprintf("stalled watches: %d", stalledWatches))
	}
	if l.lateness > tolerableLateness {
		result.Notes = append(result.Notes, fmt.Sprintf("**busy machine:** the load was up to %.1f s late", l.lateness.Seconds()))
	}
	return result
}

func save(file string, requests []request, fault time.Time) {
	slices.SortFunc(requests, func(a, b request) int { return a.began.Compare(b.began) })
	text := []byte("seconds after the fault\tseconds taken\tis a put\terror\n")
	for _, it := range requests {
		text = fmt.Appendf(text, "%.3f\t%.3f\t%t\t%v\n", it.began.Sub(fault).Seconds(), it.ended.Sub(it.began).Seconds(), it.isPut, it.err)
	}
	check(os.WriteFile(file, text, 0o644), "save the requests")
}
