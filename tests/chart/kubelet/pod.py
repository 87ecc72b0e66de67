"""The kubelet: a pod with its volumes, its container that is started again, its probes, and its end."""

import asyncio
import dataclasses
import http.client
import itertools
import pathlib
import shutil
import signal
from collections.abc import Callable, Mapping

from rendered import Object

from .container import Container, Image, Root, words_before
from .network import Network
from .variables import of_container
from .volumes import SERVICE_ACCOUNT

ACCOUNT_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"


async def follow(probe: Object, ask: Callable[[Object], bool], tell: Callable[[bool], None]) -> None:
    """Tells what a probe finds, once it has found it often enough."""
    await asyncio.sleep(probe["initialDelaySeconds"])
    last, times = None, 0
    while True:
        answer = await asyncio.to_thread(ask, probe)
        last, times = answer, times + 1 if answer == last else 1
        if times >= probe["successThreshold" if answer else "failureThreshold"]:
            tell(answer)
        await asyncio.sleep(probe["periodSeconds"])


@dataclasses.dataclass
class Node:
    """Where pods run."""

    network: Network
    folder: pathlib.Path
    # What pods say.
    logs: pathlib.Path
    # What they did that none should do.
    complaints: list[str] = dataclasses.field(default_factory=list)


class Pod:
    """From its creation to its end; its successor is another pod with the same name."""

    def __init__(
        self,
        node: Node,
        name: str,
        names: list[str],
        template: Object,
        image: Image,
        volumes: Mapping[str, pathlib.Path],
        secrets: Mapping[str, Mapping[str, str]],
    ) -> None:
        """`names`: in the cluster's DNS. `volumes`: by name, where they are."""
        self.name, self.template, self.image = name, template, image
        self.is_ready = self.is_leaving = False
        self._node = node
        (self._container,) = template["spec"]["containers"]
        mounts = {
            mount["mountPath"]: (volumes[mount["name"]], mount.get("readOnly", False))
            for mount in self._container["volumeMounts"]
        }
        if template["spec"]["automountServiceAccountToken"]:
            mounts[ACCOUNT_PATH] = (volumes[SERVICE_ACCOUNT], True)
        self._root = Root(image, node.folder / name / "root", mounts)
        self.address = node.network.add_pod(name, names)
        fields = {"metadata.name": name, "metadata.namespace": "default", "status.podIP": self.address}
        self._variables = {**image.variables, "HOSTNAME": name, "HOME": "/", **of_container(self._container, fields, secrets)}
        self._running: Container | None = None
        self._task = asyncio.create_task(self._run())

    def port(self, name: str) -> int:
        (port,) = [port["containerPort"] for port in self._container["ports"] if port["name"] == name]
        return int(port)

    async def stop(self) -> None:
        """As `kubectl delete pod` does it."""
        self.is_leaving, self.is_ready = True, False
        grace_seconds = self.template["spec"]["terminationGracePeriodSeconds"]
        # The pause counts toward the grace period.
        pause = self._container["lifecycle"]["preStop"]["sleep"]["seconds"] if "lifecycle" in self._container else 0
        await asyncio.sleep(pause)
        if self._running and not await self._running.stop(grace_seconds - pause):
            self._node.complaints.append(f"{self.name} did not end within {grace_seconds} s, and was killed")
        self._node.network.remove_pod(self.name, self.address)
        await self._remove()

    async def vanish(self) -> None:
        """As when its machine has no power any more."""
        self.is_leaving, self.is_ready = True, False
        # Nobody is told, not even by the ends of its connections.
        self._node.network.remove_pod(self.name, self.address)
        if self._running:
            self._running.signal(signal.SIGKILL)
            await self._running.wait()
        await self._remove()

    async def _remove(self) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])
        self._root.remove()
        shutil.rmtree(self._node.folder / self.name)

    async def _run(self) -> None:
        command = self._container.get("command", self.image.command) + self._container.get("args", [])
        words = words_before(self.name, self._root, self.image.folder, self._container["securityContext"])
        with (self._node.logs / f"{self.name}.log").open("ab") as log:
            for starts in itertools.count():
                # The first time at once, then later and later.
                await asyncio.sleep(10 * 2 ** (starts - 2) if starts > 1 else 0)
                self._running = await Container.start([*words, *command], self._variables, log)
                probes = asyncio.create_task(self._probe(self._running))
                probes.add_done_callback(self._report_error)
                code = await self._running.wait()
                probes.cancel()
                self.is_ready = False
                if self.is_leaving:
                    return
                self._node.complaints.append(f"{self.name} has ended with {code}, and is started again")

    def _report_error(self, probes: asyncio.Task[None]) -> None:
        """Nothing awaits the probes, so one that cannot run would otherwise look like one that succeeds."""
        if not probes.cancelled() and (error := probes.exception()):
            self._node.complaints.append(f"cannot probe {self.name}: {error!r}")

    async def _probe(self, container: Container) -> None:
        started = asyncio.Event()

        def ended_unless(is_well: bool) -> None:
            if not is_well:
                self._node.complaints.append(f"{self.name} does not answer a probe, and is started again")
                container.signal(signal.SIGTERM)

        def start(is_well: bool) -> None:
            ended_unless(is_well)
            started.set()

        def become_ready(is_ready: bool) -> None:
            self.is_ready = is_ready and not self.is_leaving

        startup = asyncio.create_task(follow(self._container["startupProbe"], self._ask, start))
        try:
            await started.wait()
            startup.cancel()
            await asyncio.gather(
                follow(self._container["livenessProbe"], self._ask, ended_unless),
                follow(self._container["readinessProbe"], self._ask, become_ready),
            )
        finally:
            startup.cancel()

    def _ask(self, probe: Object) -> bool:
        wanted = probe["httpGet"]
        asked = http.client.HTTPConnection(self.address, self.port(wanted["port"]), timeout=probe["timeoutSeconds"])
        try:
            asked.request("GET", wanted["path"])
            return 200 <= asked.getresponse().status < 400
        except OSError, http.client.HTTPException:
            return False
        finally:
            asked.close()
