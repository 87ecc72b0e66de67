"""The environment of a container: what the pod's template says, resolved as Kubernetes does it."""

import re
from collections.abc import Mapping

from rendered import Object

from .network import API_SERVER

# Every pod is told where the API is, whatever it says of service links.
OF_EVERY_POD = {
    "KUBERNETES_SERVICE_HOST": API_SERVER,
    "KUBERNETES_SERVICE_PORT": "443",
    "KUBERNETES_SERVICE_PORT_HTTPS": "443",
    "KUBERNETES_PORT": f"tcp://{API_SERVER}:443",
    "KUBERNETES_PORT_443_TCP": f"tcp://{API_SERVER}:443",
    "KUBERNETES_PORT_443_TCP_PROTO": "tcp",
    "KUBERNETES_PORT_443_TCP_PORT": "443",
    "KUBERNETES_PORT_443_TCP_ADDR": API_SERVER,
}


def expand(text: str, known: Mapping[str, str]) -> str:
    """`$(NAME)` of what was said before; `$$` is a dollar; what nobody knows stays as it is."""

    def replaced(found: re.Match[str]) -> str:
        return "$" if found[0] == "$$" else known.get(found[1], found[0])

    return re.sub(r"\$\$|\$\(([^()]+)\)", replaced, text)


def of_container(container: Object, fields: Mapping[str, str], secrets: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """`fields`: what a pod may know of itself. `secrets`: by name, their texts by key."""
    if "envFrom" in container:
        raise NotImplementedError("envFrom")
    variables: dict[str, str] = {}
    for variable in container["env"]:
        match variable:
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                value = fields[path]
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                value = secrets[name][key]
            case {"valueFrom": source}:
                raise NotImplementedError(source)
            case _:
                value = expand(variable.get("value", ""), OF_EVERY_POD | variables)
        variables[variable["name"]] = value
    return OF_EVERY_POD | variables
