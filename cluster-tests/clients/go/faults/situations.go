package main

import (
	"cmp"
	"log"
	"time"
)

// A situation is a row of the table. Its faults last until the run ends, except for pauses and restarts.
type situation struct {
	name        string
	description string
	peers       peerURLs
	faults      func(*run)
}

type peerURLs int

const (
	plain peerURLs = iota
	hostNames
	expiringTLS
)

const (
	ms        = time.Millisecond
	forever   = time.Hour
	megabit   = 1_000_000
	largeSize = 1_400_000
)

var situations = []situation{
	{"healthy", "no fault", plain, func(r *run) { r.begin("no fault") }},
	{"killed-leader", "the leader is killed", plain, (*run).killLeader},
	{"isolated-leader", "the leader is cut off from its peers", plain, func(r *run) { r.isolate(r.leader) }},
	{"flapping-leader", "the leader's links drop for 0.5 s, four times", plain, func(r *run) {
		for range 4 {
			r.isolateFor(500*ms, cmp.Or(r.currentLeader(), r.leader))
			time.Sleep(3 * time.Second)
		}
	}},
	{"blackout", "all links drop for 3 s", plain, func(r *run) { r.isolateFor(3*time.Second, r.all...) }},
	{"cut-link", "the link between the leader and a follower is cut", plain, func(r *run) { r.cutLink(r.leader, r.follower) }},

	{"sync-50ms-all", "all disks take 50 ms to sync", plain, func(r *run) { r.slowDisks(50*ms, r.all...) }},
	{"sync-200ms-all", "all disks take 200 ms to sync", plain, func(r *run) { r.slowDisks(200*ms, r.all...) }},
	{"sync-400ms-all", "all disks take 400 ms to sync", plain, func(r *run) { r.slowDisks(400*ms, r.all...) }},
	{"sync-1s-all", "all disks take 1 s to sync", plain, func(r *run) { r.slowDisks(1000*ms, r.all...) }},
	{"sync-200ms-leader", "the leader's disk takes 200 ms to sync", plain, func(r *run) { r.slowDisks(200*ms, r.leader) }},
	{"sync-1s-leader", "the leader's disk takes 1 s to sync", plain, func(r *run) { r.slowDisks(1000*ms, r.leader) }},
	{"sync-1s-follower", "a follower's disk takes 1 s to sync", plain, func(r *run) { r.slowDisks(1000*ms, r.follower) }},
	{"sync-6s-follower", "a follower's disk takes 6 s to sync", plain, func(r *run) { r.slowDisks(6000*ms, r.follower) }},
	{"sync-50ms-all-kill", "all disks take 50 ms, then the leader is killed", plain, thenKillLeader(func(r *run) {
		r.slowDisks(50*ms, r.all...)
	})},
	{"sync-200ms-all-kill", "all disks take 200 ms, then the leader is killed", plain, thenKillLeader(func(r *run) {
		r.slowDisks(200*ms, r.all...)
	})},
	{"sync-1s-follower-kill", "a follower's disk takes 1 s, then the leader is killed", plain, thenKillLeader(func(r *run) {
		r.slowDisks(1000*ms, r.follower)
	})},
	{"hung-disk-leader", "the leader's disk hangs", plain, func(r *run) { r.slowDisks(forever, r.leader) }},
	{"hung-disk-follower", "a follower's disk hangs", plain, func(r *run) { r.slowDisks(forever, r.follower) }},
	{"full-disk-restart", "a follower's disk is nearly full, and the other is down for 15 s", plain, func(r *run) {
		r.fillDisk(r.follower, 30_000_000)
		time.Sleep(5 * time.Second)
		r.restart(r.otherFollower, 15*time.Second)
	}},

	{"thin-all", "all links carry 2 Mbit/s", plain, func(r *run) { r.thinLinks(2*megabit, r.all...) }},
	{"thin-all-large-put", "all links carry 2 Mbit/s, with one put of 1.4 MB", plain, func(r *run) {
		r.thinLinks(2*megabit, r.all...)
		r.putOnce(largeSize)
	}},
	{"thin-follower-large-put", "a follower's link carries 2 Mbit/s, with one put of 1.4 MB", plain, func(r *run) {
		r.thinLinks(2*megabit, r.follower)
		r.putOnce(largeSize)
	}},
	{"closed-port-leader", "a firewall closes the leader's peer port", plain, func(r *run) { r.closePeerPort(r.leader) }},
	{"closed-port-follower", "a firewall closes a follower's peer port", plain, func(r *run) { r.closePeerPort(r.follower) }},
	{"closed-port-kill", "a follower restarts behind a closed port, then the other is killed", plain, func(r *run) {
		r.closePeerPort(r.follower)
		r.restart(r.follower, 0)
		time.Sleep(5 * time.Second)
		r.begin("killing %s", r.otherFollower.name)
		r.otherFollower.kill()
	}},
	{"large-packets-leader", "the leader's link loses large packets, with one put of 8 kB", plain, func(r *run) {
		r.loseLargePackets(r.leader)
		r.putOnce(8000)
	}},
	{"large-packets-follower", "a follower's link loses large packets, with one put of 8 kB", plain, func(r *run) {
		r.loseLargePackets(r.follower)
		r.putOnce(8000)
	}},
	{"delay-all", "all round trips take 400 ms", plain, func(r *run) { r.delayAndLose(200*ms, 0, r.all...) }},
	{"delay-loss-all", "all round trips take 50 ms, and 5% of packets are lost", plain, func(r *run) {
		r.delayAndLose(25*ms, 0.05, r.all...)
	}},
	{"loss-leader", "the leader's link loses 20% of packets", plain, func(r *run) { r.delayAndLose(0, 0.2, r.leader) }},

	{"paused-leader", "the leader is paused for 4 s", plain, func(r *run) { r.pause(4*time.Second, r.leader) }},
	{"paused-follower", "a follower is paused for 4 s", plain, func(r *run) { r.pause(4*time.Second, r.follower) }},
	{"paused-quorum", "both followers are paused for 3 s", plain, func(r *run) {
		length := 3 * time.Second
		// That is exactly the least that doctor reports.
		if r.checksDoctor {
			length += time.Second
		}
		r.pause(length, r.follower, r.otherFollower)
	}},
	{"throttled-leader", "the leader runs for 50 ms in every 500", plain, func(r *run) { r.throttle(50*ms, 450*ms, r.leader) }},
	{"throttled-all", "all members run for 50 ms in every 250", plain, func(r *run) { r.throttle(50*ms, 200*ms, r.all...) }},

	{"expired-certificate-kill", "the peer certificate expires, then the leader is killed", expiringTLS,
		thenKillLeader((*run).awaitExpiry)},
	{"silent-name-server-restart", "one of two name servers is silent during a rolling restart", hostNames, func(r *run) {
		r.silenceFirstNameServer()
		for _, it := range []*member{r.follower, r.otherFollower, r.leader} {
			r.restart(it, 0)
		}
	}},
}

func thenKillLeader(first func(*run)) func(*run) {
	return func(r *run) {
		first(r)
		time.Sleep(5 * time.Second)
		r.killLeader()
	}
}

func situationNamed(name string) situation {
	for _, it := range situations {
		if it.name == name {
			return it
		}
	}
	log.Fatalf("unknown situation %q: --list shows the names, and options go before them", name)
	panic("unreachable")
}
