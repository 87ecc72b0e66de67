package main

import (
	"context"
	"fmt"
	"log"
	"slices"
	"time"
)

const (
	// Time under load before the first fault.
	warmUp = 2 * time.Second
	// Time under load after the last fault has begun. Twice the TTL of the leases.
	observation = 20 * time.Second
	// Limit for each step of the setup.
	setupTimeout = 60 * time.Second
)

// A run is one situation on one store. It works in the current directory, and in namespaces of its own.
type run struct {
	network     *network
	nameServers *nameServers
	expiry      time.Time
	all         []*member
	// Whether doctor must name the cause at the end.
	checksDoctor bool
	// The roles just before the first fault.
	leader, follower, otherFollower *member

	// When each fault began.
	steps []time.Time
	// Each of these must hold at the end, or a fault had no effect.
	effects []effect
	notes   []string
}

type effect struct {
	description string
	happened    func() bool
}

func measure(it situation, store, program string, checksDoctor bool) figures {
	r := &run{network: newNetwork(), checksDoctor: checksDoctor}
	switch it.peers {
	case hostNames:
		r.nameServers = startNameServers()
	case expiringTLS:
		r.expiry = writeCertificate()
	}
	isSecure := checksDoctor && store == "quorate"
	if isSecure {
		prepareSecureCluster(program, it.peers)
	}
	for number := 1; number <= members; number++ {
		command := commandLine(store, program, number, it.peers)
		if isSecure {
			command = secureCommandLine(number)
		}
		r.all = append(r.all, newMember(number, r.network, command))
	}
	for _, m := range r.all {
		m.start()
	}
	for _, m := range r.all {
		require(m.becomesReady(setupTimeout), m.name+" did not become ready")
	}
	if isSecure {
		enableUsers()
	}
	load := startLoad()
	time.Sleep(warmUp)
	if it.peers == expiringTLS {
		require(time.Now().Before(r.expiry), "the certificate expired before the cluster was under load")
		time.Sleep(time.Until(r.expiry))
	}
	r.assignRoles()
	require(load.isHealthy(), "the load had failures before the fault")

	it.faults(r)
	time.Sleep(observation)
	if isSecure {
		r.checkDoctor(it.name)
	}
	result := load.finish(r.steps)
	for _, it := range r.effects {
		require(it.happened(), "the fault had no effect: expected "+it.description)
	}
	for _, m := range r.all {
		if m.hasExited() && !m.killed {
			r.note("%s exited by itself", m.name)
		}
		m.kill()
	}
	result.Notes = append(result.Notes, r.notes...)
	return result
}

func (r *run) assignRoles() {
	r.leader = r.currentLeader()
	require(r.leader != nil, "there was no leader before the fault")
	index := slices.Index(r.all, r.leader)
	r.follower, r.otherFollower = r.all[(index+1)%members], r.all[(index+2)%members]
	log.Printf("%s is the leader", r.leader.name)
}

// currentLeader returns the member that claims to lead in the highest term, or nil.
func (r *run) currentLeader() (leader *member) {
	var term uint64
	for _, m := range r.all {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		status, err := m.client.Status(ctx, clientURL(m.number))
		cancel()
		if err == nil && status.Leader == status.Header.MemberId && status.RaftTerm >= term {
			leader, term = m, status.RaftTerm
		}
	}
	return leader
}

// begin records that a fault starts now.
func (r *run) begin(format string, arguments ...any) {
	r.steps = append(r.steps, time.Now())
	log.Printf("fault: "+format, arguments...)
}

func (r *run) expect(description string, happened func() bool) {
	r.effects = append(r.effects, effect{description, happened})
}

func (r *run) note(format string, arguments ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, arguments...))
	log.Printf(format, arguments...)
}

func require(condition bool, otherwise string) {
	if !condition {
		log.Fatal(otherwise)
	}
}

func eventually(timeout time.Duration, condition func() bool) bool {
	for end := time.Now().Add(timeout); !condition(); time.Sleep(50 * ms) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}
