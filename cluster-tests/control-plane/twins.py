"""Compares a restored namespace with its twin. It shares no code with the program under test."""

import base64
import gzip
import json
import re
from collections.abc import Iterator
from copy import deepcopy

from drivers import FINALIZER, Drivers, State, of_kind, pods_of
from node import Json

BOOKKEEPING = [
    "deployment.kubernetes.io/revision",
    # These record how a claim found its volume. A restored claim names its volume.
    "pv.kubernetes.io/bound-by-controller",
    "volume.kubernetes.io/storage-provisioner",
    "volume.beta.kubernetes.io/storage-provisioner",
]


def essence(item: Json) -> Json:
    """Drops what Kubernetes and Helm write anew for every object."""
    item = deepcopy(item)
    metadata = item["metadata"]
    item["status"] = {"phase": item.get("status", {}).get("phase")}
    # Who manages a field shows in what the next deployment does to it.
    for name in ["resourceVersion", "generation", "creationTimestamp", "managedFields"]:
        metadata.pop(name, None)
    metadata["annotations"] = {name: text for name, text in metadata.get("annotations", {}).items() if name not in BOOKKEEPING}
    if item["kind"] == "PersistentVolume":
        item["spec"].get("claimRef", {}).pop("resourceVersion", None)
        metadata["finalizers"] = [it for it in metadata.get("finalizers", []) if it != FINALIZER]
    if item.get("type") == "helm.sh/release.v1":
        release = json.loads(gzip.decompress(base64.b64decode(base64.b64decode(item["data"]["release"]))))
        item["data"] = {"status": release["info"]["status"], "manifest": release["manifest"].splitlines()}
        for name in ["createdAt", "modifiedAt"]:
            metadata["labels"].pop(name, None)
    return item


def comparable(drivers: Drivers, state: State) -> State:
    """Gives twins the same name, addresses and ports, and masks the ones that Kubernetes assigned."""
    tenant = drivers.tenant
    result = {key: essence(item) for key, item in state.items() if item["kind"] not in ["Pod", "ReplicaSet"]}
    for workload in of_kind(result, "Deployment") + of_kind(result, "StatefulSet"):
        workload["status"]["running"] = sum("nodeName" in pod["spec"] for pod in pods_of(state, workload))
    for volume in of_kind(result, "PersistentVolume"):
        volume["status"]["has a disk"] = volume["spec"]["csi"]["volumeHandle"] in drivers.disks
    addresses = {address: f"chosen by {app}" for app, address in tenant.addresses.items()}
    ports = {str(port): str(n + 1) for n, port in enumerate(tenant.ports.values())}
    text = json.dumps(result).replace(tenant.name, "NAME")
    text = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID", text)
    text = re.sub(r"127\.96\.\d+\.\d+", lambda it: addresses.get(it[0], "assigned"), text)
    text = re.sub(r'(nodePort\\*": ?)(\d+)', lambda it: it[1] + ports.get(it[2], "0"), text)
    masked: State = json.loads(text)
    return masked


def differences(expected: object, found: object, path: str = "") -> Iterator[str]:
    if isinstance(expected, dict) and isinstance(found, dict):
        for key in sorted(expected.keys() | found.keys()):
            yield from differences(expected.get(key), found.get(key), f"{path} {key}")
    elif expected != found:
        yield f"{path}: expected {json.dumps(expected):.300}, found {json.dumps(found):.300}"


def says(report: str, name: str, pattern: str) -> bool:
    """Whether a line of the report has both."""
    return any(re.search(rf"(?<![\w-]){name}(?![\w-])", line) and re.search(pattern, line) for line in report.splitlines())


def excuse(expected: State, found: State, report: str, lost: set[str]) -> None:
    """Removes the differences that the report announced. `lost` has the claims whose disks were gone before the report."""
    for claim in lost:
        for state in [expected, found]:
            if item := state.get(f"PersistentVolumeClaim/{claim}"):
                state.pop(f"PersistentVolume/{item['spec'].pop('volumeName', '')}", None)
    for key, volume in list(found.items()):
        if volume["kind"] != "PersistentVolume":
            continue
        if key not in expected:
            # The claim that a StatefulSet created in the meantime leaves an empty volume behind.
            if not key.endswith("-1") and volume["status"]["phase"] == "Released":
                del found[key]
            continue
        names = f"({volume['metadata']['name']}|{volume['spec'].get('claimRef', {}).get('name')})"
        if says(report, names, "Retain"):
            expected[key]["spec"]["persistentVolumeReclaimPolicy"] = "Retain"
        # Kubernetes cannot take back a deletion. The volume works for as long as it has its claim.
        if volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain" and says(
            report, names, "(stays|remains) [tT]erminating"
        ):
            for name in ["deletionTimestamp", "deletionGracePeriodSeconds"]:
                volume["metadata"].pop(name, None)
