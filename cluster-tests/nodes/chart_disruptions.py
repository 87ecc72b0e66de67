"""Scenarios in which a release keeps serving while its pods and nodes change."""

import shutil

from lab import N1, NODES, Failure, expect, expect_in, say, wait_for, work
from release import PODS, Release

SEPARATE_NODES = "--set podAntiAffinityPreset=hard"


def scaling(release: Release) -> None:
    release.install()
    release.write()
    for replicas in 5, 3, 1, 3:
        release.scale(replicas)
    with release.load("kubectl scale, then helm upgrade"):
        release.run("kubectl scale statefulset my-etcd --replicas=4")
        release.wait_for_members(4)
        release.upgrade("--set replicaCount=3 --force-conflicts")
        release.wait_for_members(3)
    release.expect_data()


def disruptions(release: Release) -> None:
    release.install()
    release.write()
    with release.load("delete a pod"):
        release.run("kubectl delete pod my-etcd-1")
        release.wait_for_members(3)
    with release.load("delete a pod and its volume"):
        release.lose_volumes(1)
        release.wait_for_members(3)
    with release.load("rolling update"):
        release.upgrade("--set-string podAnnotations.round=2")
        release.wait_for_members(3)
    with release.load("delete all pods"):
        release.run(f"kubectl delete pod -l {PODS}")
        release.wait_for_members(3)
    release.expect_data()


def try_the_notes(release: Release) -> None:
    """Pastes the commands that Helm prints after an installation."""
    notes = release.run("helm get notes my").replace("\\\n", "")
    lines = [line for line in notes.splitlines() if line.startswith("    ")]
    first = next(number for number, line in enumerate(lines) if "PASSWORD=" in line)
    last = next(number for number, line in enumerate(lines) if "put greeting hello" in line)
    expect("the output of the commands in the notes", "OK\n", release.run("\n".join(lines[first : last + 1])))


def tls(release: Release) -> None:
    """DNS caches this namespace's names, so the members reject a new pod's certificate at first."""
    release.install(flags=f"{release.create_certificates('client')} {release.create_certificates('peer')}")
    release.write()
    try_the_notes(release)
    release.scale(5)
    release.expect_no_restarts()
    with release.load("delete a pod and its volume"):
        release.lose_volumes(1)
        release.wait_for_members(5)
    release.expect_no_restarts()
    release.expect_data()


def previous_release(release: Release) -> None:
    [chart] = (work().parent / "previous").glob("etcd-*.tgz")
    shutil.copy(chart, release.directory / "previous.tgz")
    release.install(flags="--set image.repository=quorate/etcd", chart="previous.tgz")
    release.write()

    def images() -> set[str]:
        return {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()}

    before, members = images(), release.members()["members"]
    with release.load("upgrade the chart and the program"):
        release.upgrade("")
        release.wait_for_members(3)
    expect("the new images", {f"quorate/etcd:{release.cluster.tag}"}, images() - before)
    expect("the members", members, release.members()["members"])
    release.expect_no_restarts()
    release.scale(4)
    release.expect_data()
    release.uninstall()
    expect("the password after an uninstall", release.gateway.password, release.password())


def drain(release: Release) -> None:
    release.install(flags=SEPARATE_NODES)
    release.write()
    first, second = (release.pods()[f"my-etcd-{number}"]["spec"]["nodeName"] for number in range(2))
    flags = f"--pod-selector {PODS} --delete-emptydir-data"
    with release.load("drain a node"):
        try:
            release.run(f"kubectl drain {first} {flags}")
            refused = release.attempt(f"kubectl drain {second} {flags} --timeout 10s")
        finally:
            release.run(f"kubectl uncordon {first} {second}")
        expect("the exit status of the second drain", 1, refused.returncode)
        expect_in("the second drain's output", "disruption budget", refused.stderr)
        release.wait_for_members(3)
    release.expect_data()


def dead_node(release: Release) -> None:
    release.install(flags=SEPARATE_NODES)
    release.write()
    addresses = release.addresses()
    # The first node has the control plane, so the leader must be on another one.
    name, pod = next((name, pod) for name, pod in release.pods().items() if pod["spec"]["nodeName"] != N1.name)
    [node] = [node for node in NODES if node.name == pod["spec"]["nodeName"]]
    ids = {member["name"]: member["ID"] for member in release.members()["members"]}

    def leader(asked: str) -> str:
        found = release.gateway.call(addresses[asked], "maintenance/status", {}).get("leader")
        for candidate, member in ids.items():
            if member == found:
                return str(candidate)
        raise Failure(f"{asked} knows no leader")

    if (old := leader(name)) != name:
        release.gateway.call(addresses[old], "maintenance/transfer-leadership", {"targetID": ids[name]})
    survivor = next(other for other in addresses if other != name)
    with release.load("kill the leader's node") as load:
        node.power_off()
        try:
            wait_for("a new leader", lambda: expect("whether the dead pod leads", False, leader(survivor) == name))
            load.wait_for_a_write()
            say(f"writes continue without {node.name}")
        finally:
            node.power_on()
        release.wait_for_members(3)
    release.expect_data()


def read_replica(release: Release) -> None:
    """The voters are installed first, so that each gets its own node."""
    release.install()
    release.write()
    release.upgrade("--set readReplicaCount=1")
    release.wait_for_pods(4)
    address, nodes = release.addresses()["my-etcd-3"], {name: pod["spec"]["nodeName"] for name, pod in release.pods().items()}
    name = next(name for name, node in nodes.items() if node not in (N1.name, nodes["my-etcd-3"]))
    [node] = [node for node in NODES if node.name == nodes[name]]

    def replicas() -> list[str]:
        members = release.gateway.call(address, "cluster/member/list", {})["members"]
        return [member.get("name", "") for member in members if member.get("isLearner")]

    with release.load("kill a voter's node"):
        node.power_off()
        try:
            wait_for("the swap", lambda: expect("the replicas", [name], replicas()))
        finally:
            node.power_on()
        release.wait_for_pods(4)
    with release.load("scale away the pod that has the vote"):
        release.upgrade("--set readReplicaCount=0")
        release.wait_for_members(3)
    release.expect_data()
