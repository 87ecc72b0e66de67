"""The cluster's DNS. It remembers what it has answered, as it does there: names lag behind what they stand for."""

import asyncio
import time

import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.reversename
import dns.rrset

from .network import DNS_SERVER, Network

# What pods have in /etc/resolv.conf.
SETTINGS = f"""search default.svc.cluster.local svc.cluster.local cluster.local
nameserver {DNS_SERVER}
options ndots:5
"""
# CoreDNS says so unless it is told otherwise.
REMEMBERED_SECONDS = 5


class Dns(asyncio.DatagramProtocol):
    def __init__(self, network: Network) -> None:
        self._network = network
        self._remembered: dict[dns.name.Name, tuple[float, list[str]]] = {}

    async def start(self) -> None:
        opened = asyncio.get_running_loop().create_datagram_endpoint(lambda: self, local_addr=(DNS_SERVER, 53))
        self._transport, _ = await opened

    def datagram_received(self, data: bytes, address: tuple[str, int]) -> None:
        question = dns.message.from_wire(data)
        answer = dns.message.make_response(question)
        answer.flags |= dns.flags.AA | dns.flags.RA
        (asked,) = question.question
        if found := self._find(asked.name):
            kind = "PTR" if asked.name.is_subdomain(dns.reversename.ipv4_reverse_domain) else "A"
            if dns.rdatatype.to_text(asked.rdtype) == kind:
                answer.answer = [dns.rrset.from_text(asked.name, REMEMBERED_SECONDS, "IN", kind, *found)]
        else:
            answer.set_rcode(dns.rcode.NXDOMAIN)
        self._transport.sendto(answer.to_wire(), address)

    def _find(self, name: dns.name.Name) -> list[str]:
        """Addresses, or the names of one."""
        until, found = self._remembered.get(name, (0, []))
        if until < time.monotonic():
            if name.is_subdomain(dns.reversename.ipv4_reverse_domain):
                names = self._network.names.get(dns.reversename.to_address(name), [])
                found = [f"{known}." for known in names[:1]]
            else:
                known = name.to_text(omit_final_dot=True).lower()
                found = [address for address, names in self._network.names.items() if known in names]
            self._remembered[name] = (time.monotonic() + REMEMBERED_SECONDS, found)
        return found
