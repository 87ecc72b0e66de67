"""etcd's grpc-proxy.

It merges two watchers of the same keys as soon as the headers of their responses say that both have reached the same revision.
If a header runs ahead of its events, the watcher that was catching up silently loses the rest.
"""

import os

from application import Application
from wire import Client, Watcher

PORT = 24379
PREFIX = b"proxy/"
# One step's values need several responses of 1 MiB. All steps together stay under 1,000 revisions, beyond which etcd's own
# headers run ahead.
VALUES_PER_STEP = 80
VALUE_BYTES = 40_000


class GrpcProxy(Application):
    def start(self) -> None:
        address = f"{self.machine.ip}:{PORT}"
        flags = [
            f"--endpoints={','.join(self.members.endpoints)}",
            f"--listen-addr={address}",
            "--advertise-client-url",
            address,
        ]
        self.machine.spawn("grpc-proxy", "etcd", "grpc-proxy", "start", *flags)
        self.client = Client(self.machine, address)
        assert self.client.get(PREFIX) == []
        self.live = Watcher(self.client, PREFIX)
        # The acknowledged values, by revision.
        self.written: dict[int, bytes] = {}

    def put(self, size: int) -> int:
        value = os.urandom(size)
        revision = self.client.put(PREFIX + b"%d" % len(self.written), value)
        self.written[revision] = value
        return revision

    def work(self, step: int) -> None:
        for _ in range(VALUES_PER_STEP):
            self.put(VALUE_BYTES)
        self.check("live", self.live)
        late = Watcher(self.client, PREFIX, start_revision=min(self.written))
        self.check("late", late)
        late.close()

    def check(self, name: str, watcher: Watcher) -> None:
        self.machine.wait_for(f"the {name} watcher's first event", lambda: watcher.has_reached(1))
        # A watcher that lost events still gets this one, so a loss is reported without waiting for a timeout.
        last = self.put(1)
        self.machine.wait_for(f"the {name} watcher to reach revision {last}", lambda: watcher.has_reached(last))
        revisions = [revision for revision, _ in watcher.events]
        assert revisions == sorted(set(revisions)), f"the {name} watcher got events twice or out of order: {revisions}"
        # A put that was repeated after an error can have two events.
        received = len(self.written.items() & set(watcher.events))
        assert received == len(self.written), f"the {name} watcher got {received} of {len(self.written)} events"

    def check_without_quorum(self) -> None:
        self.live.check_open()
