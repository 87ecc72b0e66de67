"""Python's grpcio, with two kinds of target for which it sends an authority that is not a host and port."""

from application import Application
from members import NUMBERS
from wire import Client


def put_and_get(client: Client, step: int) -> None:
    key, value = f"grpcio/{client.target}".encode(), b"%d" % step
    client.put(key, value)
    found = client.get(key)
    assert found == [value], f"read {found} after writing {value!r} at {client.target}"


class AddressList(Application):
    def start(self) -> None:
        self.client = Client(self.machine, f"ipv4:{','.join(self.members.endpoints)}")

    def work(self, step: int) -> None:
        put_and_get(self.client, step)


class UnixSocket(Application):
    def start(self) -> None:
        self.clients = {number: Client(self.machine, f"unix://{self.members.sockets}/n{number}.sock") for number in NUMBERS}

    def work(self, step: int) -> None:
        for number in self.members.alive:
            put_and_get(self.clients[number], step)
