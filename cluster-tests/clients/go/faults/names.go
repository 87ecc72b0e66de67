package main

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
)

// The last bytes of the name servers' addresses.
var nameServerNumbers = []int{53, 54}

// nameServers are two servers that know the members' host names.
type nameServers struct {
	firstIsSilent atomic.Bool
	hasIgnored    atomic.Bool
}

func hostName(number int) string { return memberName(number) + ".cluster.test" }

func startNameServers() *nameServers {
	servers := &nameServers{}
	settings := ""
	for index, number := range nameServerNumbers {
		socket, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(address(number), 53)))
		check(err, "start a name server")
		go servers.serve(socket, index == 0)
		settings += fmt.Sprintf("nameserver %s\n", address(number))
	}
	check(os.WriteFile("resolv.conf", []byte(settings), 0o644), "write resolv.conf")
	// Only the run's own mount namespace sees this.
	check(unix.Mount("resolv.conf", "/etc/resolv.conf", "", unix.MS_BIND, ""), "mount resolv.conf")
	return servers
}

func (s *nameServers) serve(socket *net.UDPConn, isFirst bool) {
	buffer := make([]byte, mtu)
	for {
		size, sender, err := socket.ReadFromUDP(buffer)
		check(err, "receive a DNS query")
		if isFirst && s.firstIsSilent.Load() {
			s.hasIgnored.Store(true)
			continue
		}
		var query dnsmessage.Message
		check(query.Unpack(buffer[:size]), "parse a DNS query")
		packed, err := answer(query).Pack()
		check(err, "encode a DNS answer")
		_, err = socket.WriteToUDP(packed, sender)
		check(err, "send a DNS answer")
	}
}

func answer(query dnsmessage.Message) *dnsmessage.Message {
	reply := &dnsmessage.Message{Questions: query.Questions, Header: dnsmessage.Header{
		ID: query.ID, Response: true, RecursionDesired: true, RecursionAvailable: true, RCode: dnsmessage.RCodeNameError,
	}}
	for _, question := range query.Questions {
		for number := 1; number <= members; number++ {
			if question.Name.String() != hostName(number)+"." {
				continue
			}
			reply.RCode = dnsmessage.RCodeSuccess
			if question.Type == dnsmessage.TypeA {
				reply.Answers = append(reply.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Class: dnsmessage.ClassINET, TTL: 30},
					Body:   &dnsmessage.AResource{A: address(number).As4()},
				})
			}
		}
	}
	return reply
}
