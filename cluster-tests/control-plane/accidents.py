"""The accidents of the round trip. The seed picks each kind in turn, and draws the details."""

from dataclasses import dataclass
from random import Random

from tenant import Tenant

KINDS = ["namespace", "definition", "release", "claim", "volume", "selection"]
# The workload that uses each claim.
CLAIMS = {"unused": "", "uploads": "{app}-web", "data-store-0": "store", "db-data": "db-server"}
SOURCES = {
    "the running store": "",
    "a snapshot taken afterwards": "--file after.db --live",
    "last night's backup": "--file before.db --live",
}


@dataclass
class Accident:
    kind: str
    commands: list[str]
    # What to pass to `kubectl past restore`.
    objects: str
    source: str
    # Whether the administrator is faster than the storage driver, so that disks with the policy Delete can be saved.
    is_noticed_early: bool
    # Whether the administrator is also faster than the controller manager.
    is_noticed_at_once: bool


def draw_accident(tenant: Tenant) -> Accident:
    draw, kind = Random(f"accident {tenant.seed}"), KINDS[tenant.seed % len(KINDS)]
    delete = f"kubectl delete -n {tenant.name} --wait=false"
    claim = draw.choice(list(CLAIMS))
    volume, workload = f"pv/{tenant.name}-{claim}-1", CLAIMS[claim].format(app=tenant.uploads_app)
    # A claim that is in use stays until its pods are gone.
    delete_claim = [f"{delete} pvc/{claim}"]
    if workload and draw.random() < 0.6:
        delete_claim.append(f"{delete} pods -l workload={workload}")
    match kind:
        case "namespace":
            commands, objects = [f"{delete} ns/{tenant.name}"], f"ns/{tenant.name}"
        case "definition":
            commands, objects = [f"{delete} crd/{tenant.definition}"], f"crd/{tenant.definition}"
        case "release":
            flag = draw.choice(["", "", " --keep-history"])
            commands = [f"helm uninstall -n {tenant.name} {tenant.apps[0]}{flag}"]
            objects = f"--release {tenant.apps[0]} -n {tenant.name}"
        case "claim":
            commands, objects = delete_claim, f"pvc/{claim} -n {tenant.name}"
        case "volume" if draw.random() < 0.5:
            commands, objects = [f"{delete} {volume}"], volume
        case "volume":
            commands, objects = [f"{delete} {volume}", *delete_claim], f"pvc/{claim} -n {tenant.name}"
        case _:
            selection = f"deploy,sts,svc,cm,secret -l app={draw.choice(tenant.apps)}"
            commands, objects = [f"{delete} {selection}"], f"{selection} -n {tenant.name}"
    is_early = draw.random() < 0.6
    is_at_once = is_early and kind == "namespace" and draw.random() < 0.5
    return Accident(kind, commands, objects, draw.choice(list(SOURCES)), is_early, is_at_once)
