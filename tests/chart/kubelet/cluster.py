"""`kubectl apply`, and what the controllers make of it: pods of a StatefulSet that come, go and are replaced."""

import asyncio
import base64
import copy
import pathlib
import shutil
import time
from collections.abc import Callable

from rendered import Object, only

from . import volumes
from .api_server import ApiServer
from .container import Image
from .dns import SETTINGS, Dns
from .network import Network
from .pod import Node, Pod
from .service import Service


class Fault(Exception):
    """Something that the chart, or the program, promises and does not keep."""


async def eventually(otherwise: Callable[[], str], condition: Callable[[], bool], seconds: float) -> None:
    until = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > until:
            raise Fault(f"after {seconds:.0f} s {otherwise()}")
        await asyncio.sleep(0.05)


class Cluster:
    """One StatefulSet, and all that belongs to it."""

    def __init__(self, image: Image, folder: pathlib.Path, logs: pathlib.Path) -> None:
        self.image, self.pods = image, dict[int, Pod]()
        self.node = Node(Network(), folder, logs)
        (image.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        (image.root / "etc/resolv.conf").write_text(SETTINGS)
        self.api_server = ApiServer(lambda: self._objects, lambda: len(self.pods))
        self._objects: list[Object] = []
        self._services: set[str] = set()

    async def apply(self, objects: list[Object]) -> None:
        """Returns when all pods are as they are wanted, and ready."""
        if not self._objects:
            await self.api_server.start()
            await Dns(self.node.network).start()
        self._objects = objects
        for service in objects:
            if service["kind"] == "Service" and service["spec"].get("clusterIP") != "None":
                await self._serve(service)
        await self._scale()
        await self._roll()

    async def lose_volume(self, pod: int) -> None:
        """Its node has gone for good, with its disk."""
        await self.pods.pop(pod).vanish()
        shutil.rmtree(self._claim(pod))
        self._start(pod)
        await self.ready()

    async def lose_log(self, pod: int) -> None:
        """Its node crashes, and the Raft log is gone afterward. It must repair itself."""
        await self.pods.pop(pod).vanish()
        (log,) = self._claim(pod).glob("**/member/log")
        shutil.rmtree(log)
        self._start(pod)
        await self.ready()
        if not log.with_name("repairs.json").exists():
            raise Fault(f"pod {pod} is ready without a repair")

    async def ready(self, *pods: int) -> None:
        """These, or all."""

        def missing() -> list[str]:
            return [self.pods[pod].name for pod in pods or self.pods if not self.pods[pod].is_ready]

        await eventually(lambda: ", ".join(missing()) + " is not ready", lambda: not missing(), 90)

    @property
    def _set(self) -> Object:
        return only(self._objects, "StatefulSet")

    async def _scale(self) -> None:
        wanted = range(self._set["spec"]["replicas"])
        # All at once: podManagementPolicy is Parallel.
        await asyncio.gather(*(self._stop(pod) for pod in list(self.pods) if pod not in wanted))
        for pod in wanted:
            if pod not in self.pods:
                self._start(pod)
        await self.ready()

    async def _roll(self) -> None:
        """The highest ordinal first, and the next one as soon as that is ready."""
        for pod in sorted(self.pods, reverse=True):
            if (self.pods[pod].template, self.pods[pod].image) != (self._set["spec"]["template"], self.image):
                await self._stop(pod)
                self._start(pod)
                await self.ready(pod)

    async def _stop(self, pod: int) -> None:
        await self.pods[pod].stop()
        # Until then the API counts it.
        del self.pods[pod]

    def _claim(self, pod: int) -> pathlib.Path:
        return self.node.folder / "claims" / f"data-{self._set['metadata']['name']}-{pod}"

    def _start(self, pod: int) -> None:
        members = self._set
        name, domain = f"{members['metadata']['name']}-{pod}", f"{members['spec']['serviceName']}.default.svc.cluster.local"
        secrets = {found["metadata"]["name"]: texts(found) for found in self._objects if found["kind"] == "Secret"}
        secrets[volumes.SERVICE_ACCOUNT] = self.api_server.account
        template = copy.deepcopy(members["spec"]["template"])
        there = volumes.make(template, {"data": self._claim(pod)}, self.node.folder / name, secrets)
        self.pods[pod] = Pod(self.node, name, [f"{name}.{domain}", domain], template, self.image, there, secrets)

    async def _serve(self, service: Object) -> None:
        name = service["metadata"]["name"]
        if name in self._services:
            return
        self._services.add(name)
        address = self.node.network.add_service(f"{name}.default.svc.cluster.local")
        for port in service["spec"]["ports"]:
            await Service(lambda: list(self.pods.values())).start(address, port["port"], port["targetPort"])


def texts(secret: Object) -> dict[str, str]:
    return {name: base64.b64decode(value).decode() for name, value in secret["data"].items()}
