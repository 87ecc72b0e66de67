"""The three members, which scripts/lib/cluster starts and kills."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from machine import Machine

HERE = Path(__file__).resolve().parent
NUMBERS = (1, 2, 3)
# What etcdctl prints while the cluster elects a leader.
TRANSIENT = "code = (Unavailable|DeadlineExceeded)|context deadline exceeded|proposal dropped"


class Members:
    def __init__(self, machine: Machine, store: str, program: str) -> None:
        """`store` is `quorate` or `etcd`, and `program` is its path."""
        self.machine, self.store = machine, store
        self.alive = set(NUMBERS)
        self.endpoints = [f"{machine.ip}:{22369 + 10 * number}" for number in NUMBERS]
        # The checkout's path can be too long for a socket.
        self.sockets = tempfile.mkdtemp()
        machine.cleanup.callback(shutil.rmtree, self.sockets)
        wrapper = str(HERE / "member")
        variables = {"QUORATE_BIN": wrapper, "ETCD_BIN": wrapper, "MEMBER_PROGRAM": program, "MEMBER_SOCKETS": self.sockets}
        self.environment = os.environ | variables

    def command(self, *arguments: str) -> str:
        command = [str(HERE.parents[1] / "scripts/lib/cluster"), "--dir", str(self.machine.directory), *arguments]
        return subprocess.check_output(command, env=self.environment, encoding="utf-8")

    def start(self) -> None:
        self.machine.cleanup.callback(self.command, "down")
        self.command("up", "--nodes", "3", "--program", self.store)

    def kill(self, number: int) -> None:
        self.command("kill", str(number))
        self.alive.remove(number)

    def restart(self, number: int) -> None:
        self.command("restart", str(number))
        self.alive.add(number)
        self.machine.wait_for(f"member {number} to serve", lambda: self.serves(number))

    def serves(self, number: int) -> bool:
        """Whether the member answers a linearizable read, which needs a quorum."""
        return self.machine.attempt("etcdctl", "--endpoints", self.endpoints[number - 1], "get", "any").returncode == 0

    def leader(self) -> int:
        leaders: list[int] = []

        def has_one_leader() -> bool:
            leaders[:] = [int(line[1]) for line in self.command("status").splitlines() if "leader" in line.lower().split()]
            return len(leaders) == 1

        self.machine.wait_for("a leader", has_one_leader)
        return leaders[0]

    def etcdctl(self, *arguments: str) -> dict[str, Any]:
        endpoints = ",".join(self.endpoints[number - 1] for number in self.alive)
        response: dict[str, Any] = json.loads(
            self.machine.repeat("etcdctl", "--endpoints", endpoints, "-w", "json", *arguments, transient=TRANSIENT)
        )
        return response
