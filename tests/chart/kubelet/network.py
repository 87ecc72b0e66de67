"""A network for each pod, all on one bridge."""

import subprocess
from collections.abc import Iterable

# The node's, from which probes come.
NODE = "10.0.0.1"
API_SERVER = "10.96.0.1"
DNS_SERVER = "10.96.0.10"


def ip(*words: str, commands: Iterable[str] = ()) -> None:
    """One start of `ip` for many commands."""
    batch = ["-batch", "-"] if commands else []
    subprocess.run(["ip", *words, *batch], input="\n".join(commands), text=True, check=True)


class Network:
    """What is where now. `dns.py` tells it, a little later."""

    def __init__(self) -> None:
        self.names: dict[str, list[str]] = {}
        self._links: dict[str, str] = {}
        self._pods = 0
        self._services = 0
        # Without a hardware address of its own it has that of some pod, and another one when that pod goes.
        bridge = "link add pods address 02:00:00:00:00:01 type bridge"
        ip(commands=["link set lo up", bridge, "link set pods up"])
        for address in (NODE, API_SERVER, DNS_SERVER):
            ip("address", "add", f"{address}/8", "dev", "pods")

    def add_service(self, name: str) -> str:
        """Its address, which this machine answers at."""
        self._services += 1
        address = f"10.96.1.{self._services}"
        ip("address", "add", f"{address}/8", "dev", "pods")
        self.names[address] = [name]
        return address

    def add_pod(self, pod: str, names: list[str]) -> str:
        """Its address. No pod ever has that of an earlier one."""
        self._pods += 1
        address = f"10.244.{self._pods // 250}.{self._pods % 250 + 1}"
        link = f"pod{self._pods}"
        peer = f"link add {link} type veth peer name eth0 netns {pod}"
        ip(commands=[f"netns add {pod}", peer, f"link set {link} master pods up"])
        ip("-n", pod, commands=["link set lo up", f"address add {address}/8 dev eth0", "link set eth0 up"])
        self._links[pod] = link
        self.names[address] = names
        return address

    def remove_pod(self, pod: str, address: str) -> None:
        """From now on nothing answers there, not even to say so."""
        del self.names[address]
        ip(commands=[f"link delete {self._links.pop(pod)}", f"netns delete {pod}"])
