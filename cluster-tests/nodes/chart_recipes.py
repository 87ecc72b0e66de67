"""Scenarios that follow the manual's recipes for a release that already has data."""

from gateway import Gateway
from lab import expect, expect_in, say
from release import ADMIN, PODS, Release


def reinstall(release: Release) -> None:
    release.install()
    release.write()
    password, cluster = release.password(), release.members()["header"]["cluster_id"]
    release.uninstall()
    # The user forgets replicaCount.
    release.run(f"helm install my {release.chart}")
    expect("the password after a reinstall", password, release.password())
    release.wait_for_log("my-etcd-0", "replicaCount to 3")
    say("a single pod over three volumes names replicaCount")
    release.upgrade("--set replicaCount=3")
    release.gateway = Gateway(password, None)
    release.wait_for_members(3)
    expect("the cluster's ID", cluster, release.members()["header"]["cluster_id"])
    release.expect_data()


def lost_majority(release: Release) -> None:
    release.install()
    release.write()
    release.expect_data()
    release.lose_volumes(0, 2)
    release.follow(
        f"kubectl exec my-etcd-1 -- etcdctl --endpoints {ADMIN} endpoint status -w json",
        "kubectl scale statefulset my-etcd --replicas=0",
        f"kubectl wait --for=delete pod -l {PODS} --timeout=2m",
        "kubectl delete pvc data-my-etcd-0 data-my-etcd-2 --ignore-not-found",
        "kubectl set env statefulset/my-etcd ETCD_FORCE_NEW_CLUSTER=true",
        f"helm upgrade my {release.chart} --reuse-values",
        "kubectl rollout status statefulset/my-etcd",
    )
    release.wait_for_members(3)
    release.expect_data()
    say("recovered from one volume")
    # The user leaves the flag set. No pod can use it to start a cluster of its own, even if it finds no majority.
    for pods in "my-etcd-2", "my-etcd-1", f"-l {PODS}":
        with release.load(f"delete pod {pods} with the flag still set"):
            release.run(f"kubectl delete pod {pods}")
            release.wait_for_members(3)
        release.expect_data()
    release.follow("kubectl set env statefulset/my-etcd ETCD_FORCE_NEW_CLUSTER-")
    release.wait_for_members(3)
    release.expect_data()


def peer_tls(release: Release) -> None:
    release.install()
    release.write()
    flags = release.create_certificates("peer")
    before = release.get("statefulsets/my-etcd", "apis/apps/v1")["spec"]
    refused = release.attempt(f"helm upgrade my {release.chart} --reuse-values {flags}")
    expect("the exit status of a direct change", 1, refused.returncode)
    expect_in("Helm's error", "cannot change the peer", refused.stderr)
    expect("the StatefulSet", before, release.get("statefulsets/my-etcd", "apis/apps/v1")["spec"])
    with release.load("turn on peer TLS"):
        release.follow(
            f"helm upgrade my {release.chart} --reuse-values --set replicaCount=1",
            "kubectl wait --for=delete pod/my-etcd-1 pod/my-etcd-2 --timeout=2m",
        )
        members = release.follow(f"kubectl exec my-etcd-0 -- etcdctl --endpoints {ADMIN} member list")
        expect("the number of members before the change", 1, len(members.splitlines()))
        release.follow(
            f"helm upgrade my {release.chart} --reuse-values {flags}",
            "kubectl rollout status statefulset/my-etcd",
            f"helm upgrade my {release.chart} --reuse-values --set replicaCount=3",
        )
        release.wait_for_members(3)
    schemes = {url.split(":")[0] for member in release.members()["members"] for url in member["peerURLs"]}
    expect("the schemes of the peer URLs", {"https"}, schemes)
    release.expect_data()
