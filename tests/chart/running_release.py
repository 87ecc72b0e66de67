"""Checks what the chart does over the life of a release: reinstalls, risky upgrades, stopping pods, and the printed notes.

Without a cluster, Helm's `lookup` finds nothing. So these checks use a copy of the chart that looks in its values instead.
"""

import base64
import copy
import json
import pathlib
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Iterator

from rendered import Object, only, render

LOOKUP = re.compile(r'lookup "[\w/]+" ("\w+") \.Release\.Namespace (\$name|\([^()]*\))')
AUTO_TLS = "auth.peer.secureTransport=true,auth.peer.useAutoTLS=true"
PEER_TLS = "auth.peer.secureTransport=true,auth.peer.existingSecret=peers"


class Release:
    """The chart in a cluster that already has some objects."""

    def __init__(self, helm: str, chart: str, folder: str) -> None:
        self.helm, self.chart = helm, shutil.copytree(chart, f"{folder}/etcd")
        for template in pathlib.Path(self.chart, "templates").iterdir():
            template.write_text(LOOKUP.sub(r"dig \1 \2 dict (default dict .Values.existing)", template.read_text()))

    def _words(self, values: str, existing: list[Object]) -> list[str]:
        by_kind = {found["kind"]: {found["metadata"]["name"]: found} for found in existing}
        return ["--set", values, "--set-json", f"existing={json.dumps(by_kind)}"]

    def objects(self, values: str, *existing: Object, more: tuple[str, ...] = ()) -> list[Object]:
        return render(self.helm, self.chart, *self._words(values, list(existing)), *more)[0]

    def output(self, values: str, *existing: Object) -> str:
        """The notes, or the error."""
        command = [self.helm, "install", "my", self.chart, "--namespace", "default", "--dry-run=client"]
        done = subprocess.run([*command, *self._words(values, list(existing))], capture_output=True, text=True, check=False)
        return done.stderr if done.returncode else "NOTES:" + done.stdout.partition("\nNOTES:")[2]

    def running(self, values: str, pods: int, ready: int) -> Object:
        return only(self.objects(values), "StatefulSet") | {"status": {"replicas": pods, "readyReplicas": ready}}


def faults_of_password(release: Release) -> Iterator[str]:
    """The Secret survives an uninstall and is reused, and the notes warn when the data has another password."""
    secret = only(release.objects("commonAnnotations.a=b"), "Secret")
    if secret["metadata"]["annotations"] != {"a": "b", "helm.sh/resource-policy": "keep"}:
        yield "an uninstall deletes the root password"
    if only(release.objects("replicaCount=3", secret), "Secret")["data"] != secret["data"]:
        yield "a reinstall replaces the root password"
    for known in (b"20240517", b"2.0240517e+07"):
        old = secret | {"data": {"etcd-root-password": base64.b64encode(known).decode()}}
        # --set-json makes a float, as a values file and --reuse-values do.
        reused = release.objects("replicaCount=3", old, more=("--set-json", "auth.rbac.rootPassword=20240517"))
        if only(reused, "Secret")["data"] != old["data"]:
            yield f"an upgrade replaces the root password {known!r}"
    password = base64.b64decode(secret["data"]["etcd-root-password"]).decode()
    for values, expected in {
        f"auth.rbac.rootPassword={password}": False,
        "auth.rbac.rootPassword=another": True,
        "startFromSnapshot.enabled=true,startFromSnapshot.snapshotFilename=db": True,
    }.items():
        notes = release.output(values, secret)
        if ("WARNING" in notes) != expected or "admin.sock user passwd root" not in notes:
            yield f"{values}: wrong advice on the root password in {notes}"


def faults_of_peer_changes(release: Release) -> Iterator[str]:
    """An upgrade is rejected only if it would cut a restarted pod off from a working cluster."""
    three, one = "replicaCount=3", "replicaCount=1"
    plain, secure = release.running(three, 3, 3), release.running(f"{three},{PEER_TLS}", 3, 2)
    old_pod = copy.deepcopy(plain["spec"]["template"]) | {"kind": "Pod", "metadata": {"name": "my-etcd-0"}}
    cases: list[tuple[str, str, list[Object], bool]] = [
        ("turning TLS on", f"{three},{PEER_TLS}", [plain, old_pod], False),
        ("turning TLS off", three, [secure], False),
        ("switching to self-signed certificates", f"{three},{AUTO_TLS}", [secure], False),
        ("another port", f"{three},containerPorts.peer=2390", [plain], False),
        ("another domain", f"{three},clusterDomain=example", [plain], False),
        ("TLS while shrinking", f"{one},{PEER_TLS}", [plain], False),
        ("TLS before the other pods are gone", f"{one},{PEER_TLS}", [release.running(one, 3, 1)], False),
        ("TLS while growing", f"{three},{PEER_TLS}", [release.running(one, 1, 1)], False),
        ("TLS for a single pod", f"{one},{PEER_TLS}", [release.running(one, 1, 1)], True),
        ("TLS for a cluster that never started", f"{three},{PEER_TLS}", [release.running(three, 3, 0)], True),
        ("undoing a stuck change", three, [secure, old_pod], True),
        ("requiring certificates", f"{three},{PEER_TLS},auth.peer.enableAuthentication=true", [secure], True),
        ("growing with self-signed certificates", f"{three},{AUTO_TLS}", [release.running(f"{one},{AUTO_TLS}", 1, 1)], True),
        ("client TLS", f"{three},auth.client.secureTransport=true,auth.client.useAutoTLS=true", [plain], True),
    ]
    for name, values, existing, is_allowed in cases:
        output = release.output(values, *existing)
        if ("NOTES:" if is_allowed else "cannot change the peer") not in output:
            yield f"{name} must be {'allowed' if is_allowed else 'rejected'}: {output}"


def faults_of_first_command(release: Release) -> Iterator[str]:
    """The command in the notes has the flags that the client port needs."""
    folder, tls = "/opt/bitnami/etcd/certs/client", "auth.client.secureTransport=true"
    secure = ["--endpoints", "https://127.0.0.1:2379", "--insecure-skip-tls-verify"]
    mutual = [*secure, "--cert", f"{folder}/cert.pem", "--key", f"{folder}/key.pem"]
    for values, expected in {
        "logLevel=info": [],
        "containerPorts.client=2390": ["--endpoints", "http://127.0.0.1:2390"],
        f"{tls},auth.client.useAutoTLS=true": secure,
        f"{tls},auth.client.existingSecret=a,auth.client.enableAuthentication=true": mutual,
        f"{tls},auth.client.existingSecret=a,auth.client.caFilename=ca.crt": mutual,
    }.items():
        before, _, after = release.output(values).replace("\\\n", "").partition("etcdctl put greeting hello")
        flags = shlex.split(after.partition("\n")[0])
        if flags != [*expected, "--user", "root:$PASSWORD"] or "PASSWORD=" not in before:
            yield f"{values}: the command in the notes has the flags {flags}, or comes before its password"


def faults_of_stopping(helm: str, chart: str) -> Iterator[str]:
    """A pod pauses before it stops, if Kubernetes can do that, there is time, and the user has no hook of their own."""
    pause, hook = {"preStop": {"sleep": {"seconds": 3}}}, {"exec": {"command": ["etcdctl"]}}
    for version, values, expected in (
        ("1.30.0-eks-1", "logLevel=info", pause),
        ("1.29.9", "logLevel=info", None),
        ("1.34.0", "terminationGracePeriodSeconds=10", None),
        ("1.34.0", "lifecycleHooks.preStop.exec.command={etcdctl}", {"preStop": hook}),
        ("1.34.0", "lifecycleHooks.postStart.exec.command={etcdctl}", {"postStart": hook, **pause}),
    ):
        objects, _ = render(helm, chart, "--kube-version", version, "--set", values)
        actual = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0].get("lifecycle")
        if actual != expected:
            yield f"{values} on Kubernetes {version}: the hooks are {actual}"


def faults_of_running_release(helm: str, chart: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:
        release = Release(helm, chart, folder)
        yield from faults_of_password(release)
        yield from faults_of_peer_changes(release)
        yield from faults_of_first_command(release)
    yield from faults_of_stopping(helm, chart)
