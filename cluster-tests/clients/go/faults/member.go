package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

const (
	members    = 3
	clientPort = 2379
	peerPort   = 2380
)

// A member is a server on a machine of its own. The machine is a thread with a network namespace and a seccomp filter,
// which the processes that it starts inherit.
type member struct {
	number  int
	name    string
	command []string
	machine chan func()
	disk    *disk
	// Talks only to this member, and is not part of the load.
	client *clientv3.Client

	process *os.Process
	exited  chan struct{}
	killed  bool
}

func memberName(number int) string { return fmt.Sprint("m", number) }

func clientURL(number int) string {
	return fmt.Sprintf("%s://%s:%d", access.scheme, address(number), clientPort)
}

// commandLine sets only names, addresses and certificates, so both stores run with their defaults.
func commandLine(store, program string, number int, peers peerURLs) []string {
	command := []string{program}
	if store == "quorate" {
		command = append(command, "serve")
	}
	scheme := "http"
	if peers == expiringTLS {
		scheme = "https"
		command = append(command, "--peer-cert-file", certificateFile, "--peer-key-file", keyFile,
			"--peer-trusted-ca-file", authorityFile, "--peer-client-cert-auth")
	}
	peerURL := func(host any) string { return fmt.Sprintf("%s://%s:%d", scheme, host, peerPort) }
	advertised := func(number int) string {
		if peers == hostNames {
			return peerURL(hostName(number))
		}
		return peerURL(address(number))
	}
	var cluster []string
	for other := 1; other <= members; other++ {
		cluster = append(cluster, memberName(other)+"="+advertised(other))
	}
	return append(command, "--name", memberName(number), "--data-dir", memberName(number)+"/data",
		"--listen-client-urls", clientURL(number), "--advertise-client-urls", clientURL(number),
		"--listen-peer-urls", peerURL(address(number)), "--initial-advertise-peer-urls", advertised(number),
		"--initial-cluster", strings.Join(cluster, ","))
}

func newMember(number int, network *network, command []string) *member {
	m := &member{number: number, name: memberName(number), command: command, machine: make(chan func())}
	// In memory, so that the syncs of one member don't slow down another.
	check(os.Mkdir(m.name, 0o700), "create the data directory")
	check(unix.Mount("tmpfs", m.name, "tmpfs", 0, "size=512m"), "mount the data directory")
	go func() {
		runtime.LockOSThread()
		for task := range m.machine {
			task()
		}
	}()
	m.onMachine(func() {
		check(unix.Unshare(unix.CLONE_NEWNET), "create a network namespace")
		network.attach(number)
		m.disk = interceptSyncs()
	})
	return m
}

func (m *member) String() string { return m.name }

func (m *member) onMachine(task func()) {
	done := make(chan struct{})
	m.machine <- func() { task(); close(done) }
	<-done
}

func (m *member) start() {
	output, err := os.OpenFile(m.name+".log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	check(err, "open the log of "+m.name)
	defer output.Close()
	server := exec.Command(m.command[0], m.command[1:]...)
	server.Stdout, server.Stderr = output, output
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.onMachine(func() { check(server.Start(), "start "+m.name) })
	exited := make(chan struct{})
	m.process, m.exited, m.killed = server.Process, exited, false
	go func() {
		log.Printf("%s exited, with error: %v", m.name, server.Wait())
		close(exited)
	}()
}

func (m *member) becomesReady(timeout time.Duration) bool {
	client := http.Client{Transport: access.http, Timeout: 2 * time.Second}
	ready := false
	eventually(timeout, func() bool {
		if response, err := client.Get(clientURL(m.number) + "/readyz"); err == nil {
			response.Body.Close()
			ready = response.StatusCode == http.StatusOK
		}
		return ready || m.hasExited()
	})
	if ready && m.client == nil {
		m.client = connect(clientURL(m.number))
	}
	return ready
}

// signal does nothing if the member has exited. The run's notes report that.
func (m *member) signal(signal syscall.Signal) {
	if err := m.process.Signal(signal); err != os.ErrProcessDone {
		check(err, "signal "+m.name)
	}
}

func (m *member) kill() {
	m.killed = true
	m.signal(syscall.SIGKILL)
	<-m.exited
}

func (m *member) hasExited() bool {
	select {
	case <-m.exited:
		return true
	default:
		return false
	}
}

func (m *member) isPaused() bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.process.Pid))
	return err == nil && strings.Contains(string(status), "\nState:\tT")
}
