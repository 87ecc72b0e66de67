"""Clients that count upwards in a cluster, and try again: what was acknowledged must be there, and nobody sees an error."""

import asyncio
import collections
import dataclasses
import re
import time

from kubelet.cluster import Cluster, Fault
from kubelet.container import Image, Root, words_before

# How long a client tries the same again before its user sees an error.
TIMEOUT = 10
# What it tries again for. Everything else is a refusal.
PASSING = re.compile(
    "does not serve yet|context deadline exceeded|transport error|request timed out|server stopped|no leader|leader changed"
)
# Behind the last number, for the watcher.
END = "end"
USER = {"runAsUser": 1001, "runAsGroup": 1001}


class ClientError(Exception):
    """What a user sees."""


class Shell:
    """A pod with the image's command-line client, as of `kubectl run`."""

    def __init__(self, cluster: Cluster, image: Image, name: str, endpoints: list[str], password: str | None) -> None:
        self._root = Root(image, cluster.node.folder / name, {})
        cluster.node.network.add_pod(name, [name])
        self._words = [*words_before(name, self._root, "/", USER), "/usr/local/bin/etcdctl"]
        self._endpoints = collections.deque(endpoints)
        self._variables = {"ETCDCTL_USER": f"root:{password}"} if password else {}

    async def start(self, *words: str) -> asyncio.subprocess.Process:
        # As a client that lives on: each call begins at the next one.
        self._endpoints.rotate(-1)
        variables = {**self._variables, "ETCDCTL_ENDPOINTS": ",".join(self._endpoints)}
        pipe = asyncio.subprocess.PIPE
        return await asyncio.create_subprocess_exec(*self._words, *words, env=variables, stdin=pipe, stdout=pipe, stderr=pipe)

    async def run(self, *words: str, said: str = "") -> str:
        """What it prints."""
        process = await self.start(*words)
        out, errors = await process.communicate(said.encode())
        if process.returncode:
            raise ClientError(errors.decode().strip())
        return out.decode()


@dataclasses.dataclass
class Counter:
    """Puts a key for each number, if that of the number before is there."""

    shell: Shell
    name: str
    last: int = 0
    slowest: float = 0
    errors: list[str] = dataclasses.field(default_factory=list)
    must_stop: bool = False

    def key(self, number: int | str) -> str:
        return f"{self.name}/{number}"

    def failures(self) -> str:
        return f"{len(self.errors)} tries failed, and the slowest put took {self.slowest:.1f} s"

    async def count(self) -> None:
        watching = await self.shell.start("watch", "--prefix", "--rev=1", f"{self.name}/")
        seen = asyncio.create_task(self._see(watching))
        await self._try("put", self.key(0), "0")
        while not self.must_stop:
            put = f'create("{self.key(self.last)}") > "0"\n\nput {self.key(self.last + 1)} {self.last + 1}\n\n\n'
            said = await self._try("txn", said=put)
            if not said.startswith("SUCCESS"):
                raise Fault(f"{self.key(self.last)} was acknowledged, and is lost: {said}")
            self.last += 1
        await self._try("put", self.key(END), "")
        await self._judge(seen)
        watching.kill()
        await watching.wait()

    async def _try(self, *words: str, said: str = "") -> str:
        begun = time.monotonic()
        while True:
            try:
                return await self.shell.run(*words, said=said)
            except ClientError as error:
                self.errors.append(str(error))
                if time.monotonic() - begun > TIMEOUT or not PASSING.search(str(error)):
                    raise Fault(f"{self.key(self.last + 1)}: not put after {time.monotonic() - begun:.0f} s: {error}") from None
            finally:
                self.slowest = max(self.slowest, time.monotonic() - begun)

    async def _see(self, watching: asyncio.subprocess.Process) -> set[str]:
        """What a watcher is told who is there all the time."""
        assert watching.stdout
        seen = set[str]()
        while self.key(END) not in seen:
            line = (await watching.stdout.readline()).decode()
            if not line:
                assert watching.stderr
                raise Fault(f"the watcher has ended: {(await watching.stderr.read()).decode()}")
            seen.add(line.strip())
        return seen

    async def _judge(self, seen: asyncio.Task[set[str]]) -> None:
        wanted = {self.key(number) for number in range(self.last + 1)}
        kept = set((await self._try("get", "--prefix", f"{self.name}/", "--keys-only")).split())
        try:
            told = await asyncio.wait_for(seen, TIMEOUT)
        except TimeoutError:
            raise Fault(f"{self.name}: its watcher has not heard of the end") from None
        if wanted - kept or wanted - told:
            raise Fault(f"{self.name}: lost {sorted(wanted - kept)}, not told to its watcher {sorted(wanted - told)}")
