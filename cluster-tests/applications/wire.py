"""Puts, gets and watches with grpcio. The few messages are encoded here, so that no code has to be generated."""

import threading
from collections.abc import Iterator

import grpc

from machine import Machine

# The errors of a cluster that is electing a leader. etcd's proxy reports them as UNKNOWN.
TRANSIENT = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNKNOWN)
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1), ("grpc.max_reconnect_backoff_ms", 1000)]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def encode(fields: dict[int, int | bytes]) -> bytes:
    """A protobuf message, from its values by field number."""
    return b"".join(
        varint(number << 3) + varint(value) if isinstance(value, int) else varint(number << 3 | 2) + varint(len(value)) + value
        for number, value in fields.items()
    )


class Message:
    """A decoded protobuf message. Responses for keys and watches have only varints and length-delimited fields."""

    def __init__(self, data: bytes) -> None:
        self.numbers: dict[int, int] = {}
        self.strings: dict[int, list[bytes]] = {}
        at = 0

        def read_varint() -> int:
            nonlocal at
            at += 1
            byte = data[at - 1]
            return byte if byte < 0x80 else byte & 0x7F | read_varint() << 7

        while at < len(data):
            field, wire_type = divmod(read_varint(), 8)
            assert wire_type in (0, 2), f"unexpected wire type {wire_type}"
            number = read_varint()
            if wire_type == 0:
                self.numbers[field] = number
            else:
                self.strings.setdefault(field, []).append(data[at : at + number])
                at += number

    def messages(self, field: int) -> list[Message]:
        return [Message(data) for data in self.strings.get(field, [])]


class Client:
    def __init__(self, machine: Machine, target: str) -> None:
        self.machine, self.target = machine, target
        self.channel = machine.cleanup.enter_context(grpc.insecure_channel(target, OPTIONS))

    def call(self, method: str, request: bytes) -> Message:
        """Repeats the call after a transient error, as an application would. Any other error fails the test."""
        stub: grpc.UnaryUnaryMultiCallable[bytes, bytes] = self.channel.unary_unary(f"/etcdserverpb.KV/{method}")
        responses: list[bytes] = []

        def succeeds() -> bool:
            try:
                responses.append(stub(request, timeout=10))
            except grpc.RpcError as error:
                if error.code() not in TRANSIENT:
                    raise AssertionError(f"{method} at {self.target}: {error.code().name}: {error.details()}") from error
            return bool(responses)

        self.machine.wait_for(f"{method} at {self.target}", succeeds)
        return Message(responses[0])

    def put(self, key: bytes, value: bytes) -> int:
        """Returns the revision from the response's header."""
        [header] = self.call("Put", encode({1: key, 2: value})).messages(1)
        return header.numbers[3]

    def get(self, key: bytes) -> list[bytes]:
        return [pair.strings[5][0] for pair in self.call("Range", encode({1: key})).messages(2)]


class Watcher:
    """Collects the events under a prefix that ends with a slash. It never reconnects, so it cannot hide a broken stream."""

    def __init__(self, client: Client, prefix: bytes, start_revision: int = 0) -> None:
        # Each event's revision and value, in the order of arrival.
        self.events: list[tuple[int, bytes]] = []
        self.created = False
        self.end: str | None = None
        self.closed = threading.Event()
        request = encode({1: encode({1: prefix, 2: prefix[:-1] + b"0", 3: start_revision})})
        stub: grpc.StreamStreamMultiCallable[bytes, bytes] = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        self.responses = stub(self.requests(request))
        threading.Thread(target=self.read, daemon=True).start()
        client.machine.cleanup.callback(self.close)
        client.machine.wait_for("the watch to be created", self.is_created)

    def requests(self, request: bytes) -> Iterator[bytes]:
        yield request
        # etcd's proxy ends the watch when the request stream ends.
        self.closed.wait()

    def read(self) -> None:
        try:
            for response in map(Message, self.responses):
                if response.numbers.get(4):
                    self.end = f"canceled: {response.strings.get(6)}"
                    return
                self.created |= bool(response.numbers.get(3))
                pairs = [pair for event in response.messages(11) for pair in event.messages(2)]
                self.events += [(pair.numbers[3], pair.strings[5][0]) for pair in pairs]
            self.end = "closed by the server"
        except grpc.RpcError as error:
            self.end = f"{error.code().name}: {error.details()}"

    def check_open(self) -> None:
        assert self.end is None, f"the watch ended: {self.end}"

    def is_created(self) -> bool:
        self.check_open()
        return self.created

    def has_reached(self, revision: int) -> bool:
        self.check_open()
        return bool(self.events) and self.events[-1][0] >= revision

    def close(self) -> None:
        self.responses.cancel()
        self.closed.set()
