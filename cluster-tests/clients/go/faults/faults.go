package main

import (
	"context"
	"crypto/rand"
	"log"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A thin link drops packets when this many full ones are waiting.
	queuedPackets = 60
	// The largest packet that passes a link with a wrong MTU.
	smallMTU = 1400
	// How long an operator waits for a member to stop, or to become ready, before moving on.
	memberTimeout = 15 * time.Second
)

func (r *run) killLeader() {
	victim := r.currentLeader()
	if victim == nil {
		victim = r.leader
		r.note("no leader at the time of the kill, so the first leader was killed")
	}
	require(!victim.hasExited(), victim.name+" had exited before it could be killed")
	r.begin("killing %s", victim.name)
	victim.kill()
}

func (r *run) restart(m *member, downtime time.Duration) {
	r.begin("stopping %s", m.name)
	m.signal(syscall.SIGTERM)
	if !eventually(memberTimeout, m.hasExited) {
		r.note("%s did not stop in %.0f s", m.name, memberTimeout.Seconds())
		m.kill()
	}
	time.Sleep(downtime)
	if downtime > 0 {
		// Not a fault, but requests can only succeed again from here.
		r.begin("starting %s", m.name)
	}
	m.start()
	if !m.becomesReady(memberTimeout) {
		r.note("%s was not ready in %.0f s", m.name, memberTimeout.Seconds())
	}
}

func (r *run) pause(length time.Duration, targets ...*member) {
	r.begin("pausing %v for %v", targets, length)
	for _, m := range targets {
		m.signal(syscall.SIGSTOP)
	}
	time.Sleep(length)
	for _, m := range targets {
		require(m.isPaused(), m.name+" did not pause")
		m.signal(syscall.SIGCONT)
	}
}

// throttle acts like an exhausted CPU quota, but needs no control groups.
func (r *run) throttle(running, paused time.Duration, targets ...*member) {
	r.begin("throttling %v", targets)
	for index, m := range targets {
		var seenPaused atomic.Bool
		r.expect(m.name+" to be paused", seenPaused.Load)
		go func() {
			// Separate machines would not be paused in step.
			time.Sleep((running + paused) * time.Duration(index) / members)
			for !m.hasExited() {
				m.signal(syscall.SIGSTOP)
				time.Sleep(paused)
				if m.isPaused() {
					seenPaused.Store(true)
				}
				m.signal(syscall.SIGCONT)
				time.Sleep(running)
			}
		}()
	}
}

func (r *run) slowDisks(delay time.Duration, targets ...*member) {
	r.begin("delaying the syncs of %v by %v", targets, delay)
	for _, m := range targets {
		m.disk.delay.Store(int64(delay))
		r.expect("a delayed sync on "+m.name, m.disk.hasDelayed.Load)
	}
}

func (r *run) fillDisk(m *member, left int64) {
	r.begin("filling the disk of %s", m.name)
	free := func() int64 {
		var space unix.Statfs_t
		check(unix.Statfs(m.name, &space), "measure the free space")
		return int64(space.Bavail) * space.Bsize
	}
	ballast, err := os.Create(filepath.Join(m.name, "ballast"))
	check(err, "fill the disk")
	defer ballast.Close()
	check(unix.Fallocate(int(ballast.Fd()), 0, 0, free()-left), "fill the disk")
	require(free() < 2*left, "the disk did not fill")
}

// impair applies a rule to the packets between the targets and their peers.
func (r *run) impair(description string, targets []*member, apply rule) {
	r.begin("%s: %v", description, targets)
	var affected atomic.Bool
	r.expect("dropped or delayed packets", affected.Load)
	r.network.setRule(func(p packet) (time.Duration, bool) {
		if !includes(targets, p.from) && !includes(targets, p.to) {
			return 0, false
		}
		delay, drop := apply(p)
		if delay > 0 || drop {
			affected.Store(true)
		}
		return delay, drop
	})
}

func includes(targets []*member, number int) bool {
	return slices.ContainsFunc(targets, func(m *member) bool { return m.number == number })
}

func (r *run) isolate(m *member) {
	r.impair("isolating", []*member{m}, func(packet) (time.Duration, bool) { return 0, true })
}

func (r *run) isolateFor(length time.Duration, targets ...*member) {
	end := time.Now().Add(length)
	r.impair("isolating briefly", targets, func(packet) (time.Duration, bool) { return 0, time.Now().Before(end) })
}

func (r *run) cutLink(one, other *member) {
	r.impair("cutting the link to "+other.name, []*member{one}, func(p packet) (time.Duration, bool) {
		return 0, p.from == other.number || p.to == other.number
	})
}

func (r *run) closePeerPort(m *member) {
	r.impair("closing the peer port", []*member{m}, func(p packet) (time.Duration, bool) {
		return 0, p.to == m.number && p.port == peerPort
	})
}

func (r *run) loseLargePackets(m *member) {
	r.impair("dropping large packets", []*member{m}, func(p packet) (time.Duration, bool) {
		return 0, len(p.bytes) > smallMTU
	})
}

func (r *run) delayAndLose(oneWay time.Duration, loss float64, targets ...*member) {
	r.impair("delaying and dropping packets", targets, func(packet) (time.Duration, bool) {
		return oneWay, mathrand.Float64() < loss
	})
}

// thinLinks limits what each target receives from its peers, and what it sends to peers that are not targets.
func (r *run) thinLinks(bitsPerSecond int, targets ...*member) {
	transfer := func(bytes int) time.Duration {
		return time.Duration(bytes*8) * time.Second / time.Duration(bitsPerSecond)
	}
	var receivingUntil, sendingUntil [members + 1]time.Time
	r.impair("limiting the bandwidth", targets, func(p packet) (time.Duration, bool) {
		busyUntil := &sendingUntil[p.from]
		if includes(targets, p.to) {
			busyUntil = &receivingUntil[p.to]
		}
		now := time.Now()
		backlog := max(busyUntil.Sub(now), 0)
		if backlog > transfer(queuedPackets*mtu) {
			return 0, true
		}
		delay := backlog + transfer(len(p.bytes))
		*busyUntil = now.Add(delay)
		return delay, false
	})
}

// putOnce sends a value that can't be compressed to the leader. The put is part of the fault, so it isn't counted.
func (r *run) putOnce(size int) {
	r.begin("putting %d bytes", size)
	value := make([]byte, size)
	rand.Read(value)
	before := r.network.fullPackets.Load()
	// A link that loses large packets stops the sender after its first few.
	least := int64(max(size/mtu/4, 1))
	r.expect("the large value to be sent to a peer", func() bool { return r.network.fullPackets.Load()-before >= least })
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_, err := r.leader.client.Put(ctx, "large", string(value))
	log.Printf("the large put returned, with error: %v", err)
}

func (r *run) awaitExpiry() {
	time.Sleep(time.Until(r.expiry))
	r.begin("the certificate has expired")
	require(eventually(memberTimeout, func() bool { return showsExpiredCertificate(r.follower.number) }),
		"the peer port does not show an expired certificate")
}

func (r *run) silenceFirstNameServer() {
	r.begin("silencing the first name server")
	r.nameServers.firstIsSilent.Store(true)
	r.expect("a query to the silent name server", r.nameServers.hasIgnored.Load)
}
