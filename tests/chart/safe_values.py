"""Checks that the chart refuses values that it can't honor, passes numbers as typed, and publishes only the client port."""

import base64
import subprocess
from collections.abc import Iterator

import yaml

from rendered import Object, only

TLS = "secureTransport: true, existingSecret: tls"
# Values as a file has them, and the name that their refusal must give.
REFUSED = {
    "auth: {client: {enableAuthentication: true, existingSecret: tls}}": "auth.client.enableAuthentication",
    "auth: {peer: {enableAuthentication: true, existingSecret: tls}}": "auth.peer.enableAuthentication",
    "auth: {peer: {enableAuthentication: true, secureTransport: true, useAutoTLS: true}}": "auth.peer.enableAuthentication",
    "auth: {client: {caFilename: ca.crt, secureTransport: true, useAutoTLS: true}}": "auth.client.caFilename",
    "auth: {client: {secure_transport: true}}": "auth.client.secureTransport",
    "auth: {rbac: {rootPassword: 20240517}}": "auth.rbac.rootPassword",
    "auth: {rbac: {rootPassword: 0123}}": "auth.rbac.rootPassword",
    "auth: {rbac: {rootPassword: no}}": "auth.rbac.rootPassword",
    "auth: {token: {ttl: '10m\"'}}": "/auth/token/ttl",
    "auth: {token: {signMethod: rs256}}": "/auth/token/signMethod",
    "{readReplicaCount: 1, rbac: {create: false}}": "readReplicaCount",
    "readReplicaCount: 17": "/readReplicaCount",
    "initialClusterToken: 1.10": "initialClusterToken",
    "autoCompactionRetention: never": "/autoCompactionRetention",
    "containerPorts: {metrics: 2379}": "containerPorts",
    "startFromSnapshot: {enabled: true}": "snapshotFilename",
    "archive: {url: 's3://b', encrypt: true}": "encrypt",
    "archive: {encryption: {existingSecret: key}}": "archive.url",
    "archive: {url: 's3://b', interval: 2h}": "archive.interval",
    "archive: {url: 's3://b', keep: 9s}": "archive.keep",
    f"{{archive: {{url: 's3://b'}}, auth: {{client: {{{TLS}}}}}}}": "auth.client.serverCaFilename",
    f"{{disasterRecovery: {{enabled: true}}, auth: {{client: {{{TLS}}}}}}}": "disasterRecovery.allowUnverified",
}
RETENTION = "ETCD_AUTO_COMPACTION_RETENTION"
# Values, a variable of the members, and all values that they get for it.
PASSED: tuple[tuple[str, str, list[str]], ...] = (
    ("initialClusterToken: 20240517", "ETCD_INITIAL_CLUSTER_TOKEN", ["20240517"]),
    ("{autoCompactionMode: revision, autoCompactionRetention: 1000000}", RETENTION, ["1000000"]),
    ("archive: {url: 's3://b', startEmpty: true}", "QUORATE_ARCHIVE_START_EMPTY", ["true"]),
    ("archive: {url: 's3://b'}", "QUORATE_ARCHIVE_START_EMPTY", []),
    ("{}", RETENTION, ["1h"]),
    ("autoCompactionRetention: 0", RETENTION, []),
    ("autoCompactionMode: revision", RETENTION, []),
    ("args: [etcd, --auto-compaction-retention=8h]", RETENTION, []),
    ("extraEnvVarsCM: settings", RETENTION, []),
    (f"extraEnvVars: [{{name: {RETENTION}, value: 8h}}]", RETENTION, ["8h"]),
)


def values_of(name: str, pod: Object) -> list[str]:
    """All values that the pod's first container gets for a variable."""
    return [it["value"] for it in pod["spec"]["containers"][0]["env"] if it["name"] == name]


def faults_of_safety(helm: str, chart: str) -> Iterator[str]:
    """The values come from a file, because --set reads numbers differently."""

    def run(values: str, *more: str) -> subprocess.CompletedProcess[str]:
        words = [helm, "template", "my", chart, "--values", "-", *more]
        return subprocess.run(words, input=values, capture_output=True, text=True, check=False)

    def objects(values: str, *more: str) -> list[Object]:
        done = run(values, *more)
        if done.returncode:
            raise SystemExit(f"{values}: {done.stderr}")
        return [found for found in yaml.safe_load_all(done.stdout) if found]

    for values, named in REFUSED.items():
        if named not in run(values).stderr:
            yield f"{values}: no refusal that names {named}"
    for values, name, expected in PASSED:
        if (actual := values_of(name, only(objects(values), "StatefulSet")["spec"]["template"])) != expected:
            yield f"{values}: {name} is {actual}"
    secret = only(objects("{}", "--set", "auth.rbac.rootPassword=20240517"), "Secret")
    if base64.b64decode(secret["data"]["etcd-root-password"]) != b"20240517":
        yield "a password from --set is changed"
    for kind in ("NodePort", "LoadBalancer"):
        services = [it["spec"] for it in objects(f"service: {{type: {kind}}}") if it["kind"] == "Service"]
        if [port["name"] for it in services if it["type"] == kind for port in it["ports"]] != ["client"]:
            yield f"a {kind} publishes more than the client port"

    jobs = "archive: {url: 's3://b'}\ndisasterRecovery: {enabled: true}"
    rendered = objects(f"{jobs}\nauth: {{client: {{{TLS}, serverCaFilename: ca.pem}}}}")
    proof, backup = (it["spec"]["jobTemplate"]["spec"]["template"] for it in rendered if it["kind"] == "CronJob")
    authority = "/opt/bitnami/etcd/certs/client/ca.pem"
    if f"--cacert={authority}" not in proof["spec"]["containers"][0]["args"]:
        yield "the proof does not verify the members"
    if values_of("ETCD_TRUSTED_CA_FILE", backup) != [authority]:
        yield "the backup job does not verify the members"
    if values_of("ETCD_TRUSTED_CA_FILE", only(rendered, "StatefulSet")["spec"]["template"]):
        yield "serverCaFilename makes the members require client certificates"
