"""Starts what the chart renders as processes, and plays what happens to it while clients count: see `--help`.

It must run in namespaces of its own, where it is root: `unshare --user --map-root-user --net --mount --pid --fork
--kill-child --mount-proc`. Everything that it starts ends with them, and nothing of it can be reached from outside.
"""

import argparse
import asyncio
import base64
import contextlib
import os
import pathlib
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable

import trustme

from counting import Counter, Shell
from kubelet.cluster import Cluster, Fault
from kubelet.container import Image, mount
from rendered import Object, render

PASSWORD = "s3cret"
DOMAIN = "default.svc.cluster.local"
# Most applications know the service; who lists the pods lists some that are not there.
ENDPOINTS = {
    "service": [f"http://my-etcd.{DOMAIN}:2379"],
    "pods": [f"http://my-etcd-{pod}.my-etcd-headless.{DOMAIN}:2379" for pod in range(5)],
}


class Stage:
    """A cluster, the chart that it is made of, and clients."""

    def __init__(self, told: argparse.Namespace) -> None:
        self.told = told
        # Here `ip` keeps its names, too.
        mount("-t", "tmpfs", "run", "/run")
        folder = pathlib.Path("/run")
        self.image = Image.unpack(told.image, told.program, folder / "image")
        self.cluster = Cluster(self.image, folder / "pods", told.logs)
        self.counters: list[Counter] = []

    def chart(self, *values: str) -> list[Object]:
        objects, _ = render(self.told.helm, self.told.chart, "--set", ",".join(values))
        return objects

    async def act(self, what: str, deed: Awaitable[None]) -> None:
        begun, before = time.monotonic(), self._counted()
        await deed
        self._check_pods()
        print(f"{time.monotonic() - begun:5.1f} s, {self._counted() - before:4} puts: {what}", flush=True)

    def _check_pods(self) -> None:
        if self.cluster.node.complaints:
            raise Fault("; ".join(self.cluster.node.complaints))

    def _counted(self) -> int:
        return sum(counter.last for counter in self.counters)

    @contextlib.asynccontextmanager
    async def counting(self, password: str | None = None) -> AsyncIterator[None]:
        """Clients that count as long as this lasts; then what they put is looked for."""
        self.counters = [
            Counter(Shell(self.cluster, self.image, name, endpoints, password), name) for name, endpoints in ENDPOINTS.items()
        ]
        async with asyncio.TaskGroup() as clients:
            for counter in self.counters:
                clients.create_task(counter.count())
            yield
            for counter in self.counters:
                counter.must_stop = True
        self._check_pods()
        for counter in self.counters:
            print(f"{counter.last} puts by {counter.name}: {counter.failures()}")


async def with_users(stage: Stage) -> None:
    """As most people install it."""
    password = f"auth.rbac.rootPassword={PASSWORD}"
    await stage.act("founded by three pods", stage.cluster.apply(stage.chart(password, "replicaCount=3")))
    async with stage.counting(PASSWORD):
        await stage.act("scaled to five", stage.cluster.apply(stage.chart(password, "replicaCount=5")))
        await stage.act("scaled to three", stage.cluster.apply(stage.chart(password, "replicaCount=3")))
        await stage.act("a pod has lost its volume", stage.cluster.lose_volume(1))
        await stage.act("a pod has lost its log", stage.cluster.lose_log(0))
        await stage.act("rolled", stage.cluster.apply(stage.chart(password, "replicaCount=3", "logLevel=debug")))


async def with_certificates(stage: Stage) -> None:
    """Without users: whoever has a certificate of the authority is let in as a member."""
    authority, name = trustme.CA(), "my-peers"
    issued = authority.issue_cert(f"*.my-etcd-headless.{DOMAIN}")
    files = {"ca.crt": authority.cert_pem, "cert.pem": issued.cert_chain_pems[0], "key.pem": issued.private_key_pem}
    data = {file: base64.b64encode(blob.bytes()).decode() for file, blob in files.items()}
    secret: Object = {"kind": "Secret", "metadata": {"name": name}, "data": data}
    peers = f"auth.peer.secureTransport=true,auth.peer.enableAuthentication=true,auth.peer.existingSecret={name}"
    objects = [secret, *stage.chart("auth.rbac.create=false", "replicaCount=3", peers)]
    await stage.act("founded by three pods", stage.cluster.apply(objects))
    async with stage.counting():
        await stage.act("a pod has lost its volume", stage.cluster.lose_volume(2))
        await stage.act("a pod has lost its log", stage.cluster.lose_log(0))


STORIES = {"users": with_users, "peers": with_certificates}


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--helm", required=True)
    parser.add_argument("--chart", required=True)
    parser.add_argument("--image", type=pathlib.Path, required=True, help="a folder with the image's files and settings")
    parser.add_argument("--program", type=pathlib.Path, required=True)
    parser.add_argument("--logs", type=pathlib.Path, required=True, help="a folder for what the pods say")
    parser.add_argument("story", choices=STORIES)
    told = parser.parse_args()
    # The first process of its namespace ends by no signal that it does not handle.
    signal.signal(signal.SIGTERM, lambda *_: os._exit(1))
    code = 0
    try:
        await STORIES[told.story](Stage(told))
    except* Fault as faults:
        print(*faults.exceptions, f"What the pods said is in {told.logs}", sep="\n")
        code = 1
    sys.stdout.flush()
    # The pods go on until their namespaces end, and those end with this process.
    os._exit(code)


if __name__ == "__main__":
    asyncio.run(main())
