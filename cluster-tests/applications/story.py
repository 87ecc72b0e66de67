"""Real applications share three members, which lose their leader and then their quorum.

Usage: story.py DIRECTORY IP quorate|etcd PROGRAM. The applications come from the PATH; see scripts/lib/applications.sh.
"""

import signal
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from application import Application
from coredns import CoreDns
from grpc_proxy import GrpcProxy
from grpcio_targets import AddressList, UnixSocket
from machine import Machine
from members import Members
from patroni_pair import TTL_SECONDS, Patroni
from traefik import Traefik

APPLICATIONS: dict[str, Callable[[Machine, Members], Application]] = {
    "grpc-proxy": GrpcProxy,
    "grpcio-address-list": AddressList,
    "grpcio-unix-socket": UnixSocket,
    "coredns": CoreDns,
    "traefik": Traefik,
    "patroni": Patroni,
}
# Long enough for Patroni's leases to expire, if the cluster counted this time.
OUTAGE_SECONDS = TTL_SECONDS + 5
BEGUN = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGUN:4.0f} s  {text}", flush=True)


class Story:
    def __init__(self, members: Members, applications: dict[str, Application]) -> None:
        self.members, self.working = members, applications
        self.failures: list[str] = []
        self.step = 0

    def each(self, when: str, action: Callable[[Application], None]) -> None:
        """An application that fails leaves the story, so that one run reports on all of them."""
        for name, application in list(self.working.items()):
            try:
                action(application)
                application.machine.check_running()
            except AssertionError as error:
                say(f"{name} FAILED")
                self.failures.append(f"{name} failed {when}: {error}{application.machine.last_log_lines()}")
                del self.working[name]

    def work(self, when: str) -> None:
        self.step += 1
        self.each(when, lambda application: application.work(self.step))
        say(f"Working {when}: {', '.join(self.working)}")

    def kill_leader(self) -> None:
        leader = self.members.leader()
        self.members.kill(leader)
        self.work("after the leader was killed")
        self.members.restart(leader)

    def lose_quorum(self) -> None:
        survivor = self.members.leader()
        followers = sorted(self.members.alive - {survivor})
        for follower in followers:
            self.members.kill(follower)
        end = time.monotonic() + OUTAGE_SECONDS
        assert not self.members.serves(survivor), "the leader serves reads without its followers"
        while time.monotonic() < end:
            self.each("without a quorum", lambda application: application.check_without_quorum())
            time.sleep(1)
        # One at a time, because two followers could elect a new leader. That would hide an old leader's expired leases.
        self.members.restart(followers[0])
        self.work("after the quorum returned")
        self.members.restart(followers[1])

    def play(self) -> None:
        self.each("to start", lambda application: application.start())
        self.work("on a healthy cluster")
        self.kill_leader()
        self.lose_quorum()
        self.work("after all members returned")
        self.each("at the end", lambda application: application.finish())
        say(f"Passed: {', '.join(self.working)}")


def main(directory: Path, ip: str, store: str, program: str) -> bool:
    with ExitStack() as cleanup:
        members = Members(Machine(directory / "members", ip, cleanup), store, program)
        members.start()
        applications = {name: kind(Machine(directory / name, ip, cleanup), members) for name, kind in APPLICATIONS.items()}
        story = Story(members, applications)
        try:
            story.play()
        finally:
            print(*story.failures, f"The logs are in {directory}.", sep="\n", flush=True)
        return not story.failures


def exit_once(*_: object) -> None:
    """The suite repeats SIGTERM until a part has ended, which would interrupt the cleanup."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    sys.exit("terminated")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, exit_once)
    sys.exit(0 if main(Path(sys.argv[1]), *sys.argv[2:]) else 1)
