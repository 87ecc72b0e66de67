package main

import (
	"encoding/binary"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	mtu = 1500
	// The machine of the load and the name servers. Faults never touch its packets.
	clientMachine = 0
)

// A network routes IP packets between the TUN devices of the machines. Unlike a proxy, it leaves TCP to the kernel, so
// socket buffers, congestion control and retransmissions are real. Unlike netem, it needs no optional kernel module.
type network struct {
	devices [members + 1]atomic.Pointer[os.File]
	// Packets of the full size that members have sent to each other.
	fullPackets atomic.Int64

	lock sync.Mutex
	rule rule
}

type packet struct {
	from, to int
	// The TCP port that it is sent to.
	port  int
	bytes []byte
	due   time.Time
}

// A rule decides what happens to a packet between two members. Calls never overlap.
type rule func(packet) (delay time.Duration, drop bool)

// address returns 10.0.0.1 to 10.0.0.3 for the members. Higher numbers belong to the client machine.
func address(number int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(number)}) }

func newNetwork() *network {
	n := &network{rule: func(packet) (time.Duration, bool) { return 0, false }}
	n.attach(clientMachine)
	return n
}

func (n *network) setRule(rule rule) {
	n.lock.Lock()
	defer n.lock.Unlock()
	n.rule = rule
}

// attach connects the current thread's network namespace.
func (n *network) attach(machine int) {
	descriptor, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	check(err, "open /dev/net/tun")
	request, err := unix.NewIfreq("wire")
	check(err, "name the network device")
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	check(unix.IoctlIfreq(descriptor, unix.TUNSETIFF, request), "create the network device")

	numbers := []int{machine}
	if machine == clientMachine {
		numbers = nameServerNumbers
	}
	// The long queue holds a burst until the router reads it.
	script := fmt.Sprintf("link set lo up\nlink set wire mtu %d txqueuelen 10000 up\n", mtu)
	for _, number := range numbers {
		script += fmt.Sprintf("address add %s/24 dev wire\n", address(number))
	}
	ip := exec.Command("ip", "-batch", "-")
	ip.Stdin, ip.Stderr = strings.NewReader(script), log.Writer()
	check(ip.Run(), "configure the network device")
	n.devices[machine].Store(os.NewFile(uintptr(descriptor), "wire"))
	go n.route(machine)
}

func (n *network) route(from int) {
	var delayed [members + 1]chan packet
	for to := range delayed {
		delayed[to] = make(chan packet, 10000)
		go func() {
			for p := range delayed[to] {
				time.Sleep(time.Until(p.due))
				n.deliver(p)
			}
		}()
	}
	buffer := make([]byte, mtu)
	for {
		size, err := n.devices[from].Load().Read(buffer)
		check(err, "read a packet")
		p, isIPv4 := parse(from, buffer[:size])
		if !isIPv4 {
			continue
		}
		delay, drop := n.decide(p)
		switch {
		case drop:
		case delay > 0:
			p.bytes, p.due = slices.Clone(p.bytes), time.Now().Add(delay)
			delayed[p.to] <- p
		default:
			n.deliver(p)
		}
	}
}

func parse(from int, bytes []byte) (p packet, isIPv4 bool) {
	if len(bytes) < 20 || bytes[0]>>4 != 4 {
		return p, false
	}
	p = packet{from: from, to: int(bytes[19]), bytes: bytes}
	if p.to > members {
		p.to = clientMachine
	}
	if header := int(bytes[0]&0xf) * 4; bytes[9] == unix.IPPROTO_TCP && len(bytes) >= header+4 {
		p.port = int(binary.BigEndian.Uint16(bytes[header+2:]))
	}
	return p, true
}

func (n *network) decide(p packet) (delay time.Duration, drop bool) {
	if p.from == clientMachine || p.to == clientMachine {
		return 0, false
	}
	if len(p.bytes) == mtu {
		n.fullPackets.Add(1)
	}
	n.lock.Lock()
	defer n.lock.Unlock()
	return n.rule(p)
}

func (n *network) deliver(p packet) {
	_, err := n.devices[p.to].Load().Write(p.bytes)
	check(err, "deliver a packet")
}
