"""Scenarios for both CronJobs, and for the restores of what they save or prove."""

import os
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from gateway import Gateway
from lab import NODES, SWITCH, Failure, expect, expect_in, run, say, share, wait_for, work
from release import ADMIN, Release

S3_PORT = 7070
BUCKET = {
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "testsecret",
    "AWS_REGION": "us-east-1",
    "AWS_ENDPOINT_URL_S3": f"http://{SWITCH}:{S3_PORT}",
    "AWS_ALLOW_HTTP": "true",
}


def snapshots(release: Release) -> None:
    # Every node sees this directory, like an NFS export.
    saved = release.directory / "saved"
    saved.mkdir()
    release.cluster.offer_volume(release.namespace, f"/share/{release.namespace}/saved", list(NODES), "nfs", "ReadWriteMany")
    # The schedule never comes round during a test, so only the scenario's Jobs write files.
    release.write_values({"disasterRecovery": {"enabled": True, "cronjob": {"schedule": "0 0 29 2 *"}}})
    flags = f"-f values.yaml {release.create_certificates('client')}"
    release.install(flags=flags)
    release.write()
    release.run_job("my-etcd-snapshotter", "first")
    [first] = saved.iterdir()
    say(f"the CronJob saved {first.name}")
    # Names have the time to the minute, as in Bitnami's image, so the second Job could otherwise replace this file.
    first = first.rename(saved / "restored-from")

    old_password = release.password()
    release.uninstall()
    release.run("kubectl delete secret/my-etcd pvc/data-my-etcd-{0,1,2}")
    restore = f"--set startFromSnapshot.enabled=true,startFromSnapshot.snapshotFilename={first.name}"
    release.run(f"helm install my {release.chart} --set replicaCount=3 {flags} {restore}")
    release.wait_for_pods(3)
    # The snapshot has the old password, and the new Secret must not replace it silently.
    release.wait_for_log("my-etcd-0", "ETCD_ROOT_PASSWORD is not root's password")
    Gateway(old_password, release.gateway.tls).keys(release.addresses()["my-etcd-0"])
    release.follow(
        """PASSWORD="$(kubectl get secret my-etcd -o jsonpath='{.data.etcd-root-password}' | base64 -d)\"""",
        f"""printf '%s\\n' "$PASSWORD" | kubectl exec -i my-etcd-0 -- etcdctl --endpoints {ADMIN}"""
        " user passwd root --interactive=false",
    )
    release.gateway = Gateway(release.password(), release.gateway.tls)
    release.wait_for_members(3)
    release.expect_data()
    say("restored it into a new release")
    release.run_job("my-etcd-snapshotter", "second")
    expect("the number of new snapshots", 1, len(set(saved.iterdir()) - {first}))


@contextmanager
def s3_server(release: Release) -> Iterator[None]:
    root = release.directory / "s3"
    (root / "backups").mkdir(parents=True)
    keys = {"ROOT_ACCESS_KEY": BUCKET["AWS_ACCESS_KEY_ID"], "ROOT_SECRET_KEY": BUCKET["AWS_SECRET_ACCESS_KEY"]}
    command = ["versitygw", "--port", f"{SWITCH}:{S3_PORT}", "--quiet", "--keep-alive", "posix", str(root)]
    with (
        (work() / "logs/versitygw.log").open("a") as log,
        subprocess.Popen(command, env={"PATH": os.environ["PATH"], **keys}, stdout=log, stderr=log) as server,
    ):
        try:
            wait_for("the S3 server", lambda: socket.create_connection((SWITCH, S3_PORT)).close())
            yield
        finally:
            server.kill()


def wait_until_archived(revision: int) -> None:
    def check() -> None:
        variables = [f"{name}={value}" for name, value in BUCKET.items()]
        listed = run("env", "-i", *variables, share() / "bin/quorate", "archive", "list", "s3://backups/prod")
        if max(map(int, re.findall(r"\(revision (\d+)\)", listed)), default=0) < revision:
            raise Failure(listed)

    wait_for(f"revision {revision} in the archive", check)


def archive(release: Release) -> None:
    release.create_certificates("client")
    tls = {"secureTransport": True, "enableAuthentication": True, "existingSecret": "client-tls"}
    values = {"replicaCount": 3, "auth": {"client": tls}}
    release.write_values(values)
    release.install(flags="-f values.yaml")
    release.write()
    (release.directory / "bucket.env").write_text("".join(f"{name}={value}\n" for name, value in BUCKET.items()))
    # The schedule never comes round during a test.
    release.write_values({**values, "archive": {"autoRestore": True, "proof": {"schedule": "0 0 29 2 *"}}})
    with s3_server(release):
        proof = release.follow(
            "kubectl create secret generic bucket --from-env-file=bucket.env",
            f"helm upgrade my {release.chart} -f values.yaml --set archive.url=s3://backups/prod,archive.existingSecret=bucket",
            "kubectl rollout status statefulset/my-etcd",
            "kubectl exec my-etcd-0 -- quorate archive base",
            "kubectl create job first-proof --from=cronjob/my-etcd-archive-proof",
            "kubectl wait --for=condition=complete job/first-proof --timeout=10m",
            "kubectl logs job/first-proof",
        )
        expect_in("the proof", "as in the cluster", proof)
        say("the CronJob proved the archive")

        revision, cluster = release.write(), release.members()["header"]["cluster_id"]
        wait_until_archived(revision)
        release.lose_volumes(0, 1, 2)
        release.wait_for_members(3)
        release.expect_data()
        expect("whether the cluster has a new ID", True, release.members()["header"]["cluster_id"] != cluster)
        restored = release.write()
        expect("whether the revision was bumped", True, restored > revision + 1000)
        say("lost every volume, and came back from the archive")
        wait_until_archived(restored)
        expect_in("the proof", "as in the cluster", release.run_job("my-etcd-archive-proof", "second-proof"))
        # The members stop while they can still reach the bucket.
        release.uninstall()
