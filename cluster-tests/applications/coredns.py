"""CoreDNS, which reads the cluster for every query."""

import json

import dns.exception
import dns.message
import dns.query
import dns.rcode

from application import Application

PORT = 24053


class CoreDns(Application):
    def start(self) -> None:
        endpoints = " ".join(f"http://{endpoint}" for endpoint in self.members.endpoints)
        corefile = f"test.:{PORT} {{\n bind {self.machine.ip}\n errors\n etcd {{\n  endpoint {endpoints}\n }}\n}}\n"
        (self.machine.directory / "Corefile").write_text(corefile)
        self.machine.spawn("coredns", "coredns")

    def resolve(self, name: str) -> list[str]:
        """The addresses of a name. It repeats the query after a timeout or SERVFAIL, as a resolver would."""
        responses: list[dns.message.Message] = []

        def is_answered() -> bool:
            try:
                responses.append(dns.query.udp(dns.message.make_query(name, "A"), self.machine.ip, timeout=2, port=PORT))
            except dns.exception.Timeout:
                return False
            return responses[-1].rcode() != dns.rcode.SERVFAIL

        self.machine.wait_for(f"a response for {name} other than SERVFAIL", is_answered)
        return [str(record) for records in responses[-1].answer for record in records]

    def work(self, step: int) -> None:
        self.members.etcdctl("del", "--prefix", "/skydns/test/")
        found = self.resolve("service.test")
        assert found == [], f"a deleted name resolves to {found}"
        address = f"192.0.2.{step}"
        self.members.etcdctl("put", "/skydns/test/service", json.dumps({"host": address}))
        found = self.resolve("service.test")
        assert found == [address], f"the name resolves to {found} instead of {address}"
