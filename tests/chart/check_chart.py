"""Renders the chart with every file of chart/ci, and checks the objects: check_chart.py HELM CHART.

Kubernetes' own schemas say what fields there are, for the oldest and the newest release that they know. The rules between
fields are here: what a pod names must exist, and a set must select its own pods.
"""

import json
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator

import kubernetes_validate  # type: ignore[import-untyped]

from rendered import Object, only, render
from reused_values import faults_of_reused_values
from running_release import faults_of_running_release
from safe_values import faults_of_safety

# An old release, and the newest that kubernetes-validate has schemas for.
KUBERNETES = ("1.25", "1.37")
# Objects that the cluster must have a definition for.
FOREIGN = {"PodMonitor", "PrometheusRule"}
# What a StatefulSet can never change, as Bitnami's chart 12 renders it for a release `my`: an upgrade from there works
# only if these are equal.
IMMUTABLE = {
    "serviceName": "my-etcd-headless",
    "podManagementPolicy": "Parallel",
    "selector": {
        "matchLabels": {
            "app.kubernetes.io/instance": "my",
            "app.kubernetes.io/name": "etcd",
            "app.kubernetes.io/component": "etcd",
        }
    },
    "volumeClaimTemplates": [
        {
            "metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Gi"}}},
        }
    ],
}


def environment(objects: list[Object]) -> dict[str, str | None]:
    """The variables of the member's container that have a value of their own."""
    container = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]
    return {variable["name"]: variable.get("value") for variable in container["env"]}


def pods(objects: list[Object]) -> Iterator[tuple[Object, Object]]:
    """Each template of a pod, with the object that it is in."""
    for found in objects:
        if found["kind"] == "StatefulSet":
            yield found, found["spec"]["template"]
        if found["kind"] == "CronJob":
            yield found, found["spec"]["jobTemplate"]["spec"]["template"]


def faults(objects: list[Object]) -> Iterator[str]:
    """Rules between fields, which no schema knows."""
    names = {(found["kind"], found["metadata"]["name"]) for found in objects}
    for found, pod in pods(objects):
        where = found["metadata"]["name"]
        claims = found["spec"].get("volumeClaimTemplates", [])
        volumes = {volume["name"] for volume in pod["spec"].get("volumes", [])}
        volumes |= {claim["metadata"]["name"] for claim in claims}
        for container in pod["spec"]["containers"]:
            paths = [mount["mountPath"] for mount in container.get("volumeMounts", [])]
            if len(paths) != len(set(paths)):
                yield f"{where}: a path is mounted twice"
            for mount in container.get("volumeMounts", []):
                if mount["name"] not in volumes:
                    yield f"{where}: no volume {mount['name']}"
            ports = {port["name"] for port in container.get("ports", [])}
            for probe in ("livenessProbe", "readinessProbe", "startupProbe"):
                port = container.get(probe, {}).get("httpGet", {}).get("port")
                if isinstance(port, str) and port not in ports:
                    yield f"{where}: {probe} asks port {port}"
        if found["kind"] == "StatefulSet":
            labels = pod["metadata"]["labels"].items()
            if not found["spec"]["selector"]["matchLabels"].items() <= labels:
                yield f"{where}: does not select its own pods"
            if ("Service", found["spec"]["serviceName"]) not in names:
                yield f"{where}: no service {found['spec']['serviceName']}"
            for service in objects:
                if service["kind"] == "Service" and not service["spec"]["selector"].items() <= labels:
                    yield f"{service['metadata']['name']}: selects no member"


def faults_of_read_replicas(helm: str, chart: str) -> Iterator[str]:
    """Read replicas restart no pod, don't change the number of votes, and don't let a drain take the quorum."""
    values = "replicaCount=3,auth.rbac.rootPassword=a,readReplicaCount="
    without, objects = (render(helm, chart, "--set", values + count)[0] for count in ("0", "4"))
    before, after = only(without, "StatefulSet"), only(objects, "StatefulSet")
    if before["spec"]["template"] != after["spec"]["template"]:
        yield "the pods' template depends on readReplicaCount"
    sizes = [(it["spec"]["replicas"], it["metadata"].get("annotations")) for it in (before, after)]
    if sizes != [(3, None), (7, {"quorate/voters": "3"})]:
        yield f"the pods and votes are {sizes}"
    if only(objects, "PodDisruptionBudget")["spec"].get("maxUnavailable") != 1:
        yield "a drain can evict a majority of the voters"
    if environment(objects).get("QUORATE_ALLOW_JOIN") != "true":
        yield "the members don't allow joining"


def faults_of_growth(helm: str, chart: str) -> Iterator[str]:
    """A changed replicaCount restarts no pod, and each pod may ask for it."""
    templates = []
    for count in (3, 5):
        objects, _ = render(helm, chart, "--set", f"replicaCount={count},auth.rbac.rootPassword=a")
        templates.append(only(objects, "StatefulSet")["spec"]["template"])
    if templates[0] != templates[1]:
        yield "the pods' template depends on replicaCount"
    by_kind = {found["kind"]: found for found in objects}
    pod, name = templates[0]["spec"], by_kind["StatefulSet"]["metadata"]["name"]
    if environment(objects).get("QUORATE_STATEFULSET") != name:
        yield "pods do not know their set"
    (rule,) = by_kind["Role"]["rules"]
    if rule != {"apiGroups": ["apps"], "resources": ["statefulsets"], "resourceNames": [name], "verbs": ["get"]}:
        yield f"pods may do {rule}"
    binding = by_kind["RoleBinding"]
    if binding["roleRef"]["name"] != by_kind["Role"]["metadata"]["name"]:
        yield "the role is bound to nobody"
    if [subject["name"] for subject in binding["subjects"]] != [pod["serviceAccountName"]]:
        yield "the role is not the pods'"
    if not pod["automountServiceAccountToken"]:
        yield "pods have no token to ask with"


def faults_of_images(helm: str, chart: str) -> Iterator[str]:
    """An etcd image never starts, and a mirror of Quorate's can have any name."""
    for values in (
        "image.registry=docker.io,image.repository=bitnamilegacy/etcd",
        "image.repository=milvusdb/etcd",
        "global.imageRegistry=quay.io,image.repository=coreos/etcd",
    ):
        done = subprocess.run([helm, "template", chart, "--set", values], capture_output=True, text=True, check=False)
        if not done.returncode or "image.repository" not in done.stderr:
            yield f"{values}: no refusal that names the value"
    mirror = "global.imageRegistry=mirror.example,image.repository=bitnami/etcd"
    for values, expected in {
        "logLevel=info": ["/usr/local/bin/quorate", "serve"],
        "args={run.sh,--pre-vote}": ["run.sh", "--pre-vote"],
        "command={etcd}": ["etcd"],
    }.items():
        pod = only(render(helm, chart, "--set", f"{mirror},{values}")[0], "StatefulSet")["spec"]["template"]["spec"]
        member = pod["containers"][0]
        first = pod.get("initContainers", [member])[0]
        if first["image"] != member["image"] or first.get("command", [])[:1] != ["/usr/local/bin/quorate"]:
            yield f"{values}: an etcd image would start"
        if member.get("command", []) + member.get("args", []) != expected:
            yield f"{values}: the member does not run {expected}"


def faults_of_release_files(helm: str) -> Iterator[str]:
    """The packed chart asks for the image in the release's image file, with and without a registry."""
    script = """
        for part in tarball image chart; do source "packaging/$part.sh"; done
        IMAGES="$1" STAGE="$2" DIST="$2" NAME=hollow VERSION=1.2.3 MACHINE=amd64 REVISION=none SOURCE_DATE_EPOCH=0
        mkdir "$STAGE/$NAME"
        touch "$STAGE/$NAME"/{quorate,LICENSE,LICENSES-OF-LIBRARIES}
        make_image
        make_chart
    """
    for images in ("<images>", "registry.example/team"):
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["bash", "-ec", script, "bash", images, folder], cwd=pathlib.Path(__file__).parents[2], check=True)
            (packed,) = pathlib.Path(folder).glob("etcd-*.tgz")
            (image,) = json.loads(pathlib.Path(folder, "image/layout/manifest.json").read_text())
            asked = {pod["spec"]["containers"][0]["image"] for _, pod in pods(render(helm, str(packed))[0])}
            if asked != set(image["RepoTags"]):
                yield f"the chart asks for {asked}, but the image is {image['RepoTags']}"


def faults_of_policy(objects: list[Object]) -> Iterator[str]:
    """Only members reach the peer port, and members reach DNS and the Kubernetes API."""
    policy = only(objects, "NetworkPolicy")["spec"]
    callers = [rule.get("from") for rule in policy["ingress"] if {"port": 2380} in rule["ports"]]
    if callers != [[{"podSelector": only(objects, "StatefulSet")["spec"]["selector"]}]]:
        yield "the peer port is not restricted to the members"
    if {} not in policy["egress"]:
        ports = [port for rule in policy["egress"] if "to" not in rule for port in rule["ports"]]
        needed = {("UDP", 53), ("UDP", 5353)} | {("TCP", port) for port in (53, 5353, 443, 6443, 8443, 16443)}
        if missing := needed - {(port.get("protocol", "TCP"), port["port"]) for port in ports}:
            yield f"members cannot reach {sorted(missing)}"


def faults_of_archive(helm: str, chart: str) -> Iterator[str]:
    """The proof reaches the bucket the way the members do, and can log in to the cluster."""
    objects, _ = render(helm, chart, "--values", f"{chart}/ci/archive-values.yaml")
    templates = {found["kind"]: pod for found, pod in pods(objects)}
    members, proof = templates["StatefulSet"]["spec"], templates["CronJob"]["spec"]
    access = {"QUORATE_ARCHIVE": "s3://backups/my", "QUORATE_ARCHIVE_MACHINE_ROLE": "true", "AWS_REGION": "eu-west-1"}
    for pod, own in (
        (members, {"QUORATE_ARCHIVE_INTERVAL": "5s", "QUORATE_ARCHIVE_KEEP": "168h"}),
        (proof, {"TMPDIR": "/scratch", "ETCDCTL_PASSWORD": None}),
    ):
        container = pod["containers"][0]
        variables = {variable["name"]: variable.get("value") for variable in container["env"]}
        if missing := {**access, **own}.items() - variables.items():
            yield f"{container['name']} lacks {missing}"
        if container["envFrom"] != [{"secretRef": {"name": "my-bucket"}}]:
            yield f"{container['name']} lacks the bucket's keys"
        if {"name": "bucket-ca", "mountPath": "/bucket-ca"} not in container["volumeMounts"]:
            yield f"{container['name']} lacks the archive's volume"
        if pod["serviceAccountName"] != only(objects, "ServiceAccount")["metadata"]["name"]:
            yield f"{container['name']} lacks the cloud role"
    flags = [word.split("=")[0] for word in proof["containers"][0]["args"]]
    if flags != ["--endpoints", "--user", "--cert", "--key", "--cacert"]:
        yield f"the proof has the flags {flags}"
    labels = templates["CronJob"]["metadata"]["labels"]
    if only(objects, "StatefulSet")["spec"]["selector"]["matchLabels"].items() <= labels.items():
        yield "the proof counts as a member"
    if labels.get("my-etcd-client") != "true":
        yield "the proof cannot reach the client port"
    schedule = only(objects, "CronJob")["spec"]
    kept_seconds = schedule["jobTemplate"]["spec"].get("ttlSecondsAfterFinished", 0)
    if not schedule["successfulJobsHistoryLimit"] or not 3600 <= kept_seconds < 24 * 3600:
        yield "a finished proof must stay long enough to read its log, and free its volume before the next one"


def faults_of_archive_settings(helm: str, chart: str) -> Iterator[str]:
    """Each setting opens only what it needs, and the schema rejects what a member would."""
    closed = "networkPolicy.allowExternalEgress=false,rbac.create=false"
    for values, expected in {
        "archive.url=none,archive.machineRole=true": (set(), False),
        "archive.url=file:///archive,archive.keep=0,persistence.enabled=false": (set(), True),
        "archive.url=gs://b,archive.proof.enabled=false": ({443}, False),
        "archive.url=az://b,archive.machineRole=true,archive.proof.compare=false": ({80, 443}, True),
    }.items():
        objects, _ = render(helm, chart, "--set", f"{closed},{values}")
        yield from faults(objects)
        ports = {port["port"] for rule in only(objects, "NetworkPolicy")["spec"]["egress"] for port in rule["ports"]}
        actual = (ports & {80, 443}, any(found["kind"] == "CronJob" for found in objects))
        if actual != expected or "QUORATE_ARCHIVE" not in environment(objects):
            yield f"{values}: the open ports and the proof are {actual}"
    for value in ("url=backups", "url=s3://key:secret@backups", "keep=30d", "keep=720", "interval=1"):
        words = [helm, "template", chart, "--set", f"archive.{value}"]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        if not done.returncode or f"/archive/{value.partition('=')[0]}" not in done.stderr:
            yield f"archive.{value}: no refusal that names the value"


def faults_of_archive_key(helm: str, chart: str) -> Iterator[str]:
    """The members and the proof find the key file where their variable says."""
    objects, _ = render(helm, chart, "--values", f"{chart}/ci/archive-values.yaml")
    for found, pod in pods(objects):
        container = pod["spec"]["containers"][0]
        variables = {variable["name"]: variable.get("value") for variable in container["env"]}
        secrets = {it["name"]: it["secret"]["secretName"] for it in pod["spec"]["volumes"] if "secret" in it}
        files = {f"{it['mountPath']}/key.txt": secrets.get(it["name"]) for it in container["volumeMounts"]}
        if files.get(variables.get("QUORATE_ARCHIVE_KEY_FILE") or "") != "my-key":
            yield f"the {found['kind']} lacks the archive's key"


def faults_of_auto_restore(helm: str, chart: str) -> Iterator[str]:
    """The setting reaches only members that have an archive, and pods can restore before they are ready."""
    both = "archive.autoRestore=true,archive.encryption.existingSecret=key"
    names = {"QUORATE_ARCHIVE_AUTO_RESTORE", "QUORATE_ARCHIVE_KEY_FILE"}
    for values, expected in {
        "archive.url=s3://b": set(),
        f"archive.url=none,{both}": set(),
        f"archive.url=s3://b,{both}": names,
    }.items():
        objects, _ = render(helm, chart, "--set", values)
        if (actual := names & environment(objects).keys()) != expected:
            yield f"{values}: the members get {sorted(actual)}"
    objects, _ = render(helm, chart, "--set", f"archive.url=s3://b,{both},startupProbe.enabled=true")
    container = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]
    if any(container[probe]["httpGet"]["path"] != "/livez" for probe in ("livenessProbe", "startupProbe")):
        yield "a probe would end a long restore"
    if not any(found["kind"] == "Service" and found["spec"].get("publishNotReadyAddresses") for found in objects):
        yield "restoring pods cannot find each other"
    for values, named in {
        "archive.autoRestore=true": "archive.url",
        f"archive.url=s3://b,{both},replicaCount=3,podManagementPolicy=OrderedReady": "podManagementPolicy",
        "archive.url=s3://b,archive.encryption.existingsecret=key": "/archive/encryption",
    }.items():
        done = subprocess.run([helm, "template", chart, "--set", values], capture_output=True, text=True, check=False)
        if not done.returncode or named not in done.stderr:
            yield f"{values}: no refusal that names {named}"


def faults_of_alerts(helm: str, chart: str) -> Iterator[str]:
    """The alerts use the members' metrics, and follow this release's pods and settings."""
    objects, _ = render(helm, chart, "--values", f"{chart}/ci/archive-values.yaml")
    rules = " ".join(rule["expr"] for rule in only(objects, "PrometheusRule")["spec"]["groups"][1]["rules"])
    source = pathlib.Path(__file__).parents[2] / "src/server/http/metrics/archive.rs"
    pods_of_release = '{namespace="default",pod=~"my-etcd-[0-9]+"}'
    # Encryption is a choice, and a failed key also turns quorate_archive_reachable to 0.
    without_alert = {"quorate_archive_encrypted", "quorate_archive_key_failed"}
    names = set(re.findall(r"quorate_archive_\w+", source.read_text())) - without_alert
    exported = {name + pods_of_release for name in names}
    if different := exported ^ set(re.findall(r"quorate_\w+(?:{.*?})?", rules)):
        yield f"the alerts and the metrics differ in {sorted(different)}"
    if f"< {168 * 3600}" not in rules:
        yield "the alerts ignore archive.keep"
    general = [rule["expr"] for rule in only(objects, "PrometheusRule")["spec"]["groups"][0]["rules"]]
    # QuorateNoSpare ends in "> 0".
    if sorted(expr[-1] for expr in general if "quorate_finding" + pods_of_release[:-1] in expr) != ["0", "1", "2", "3"]:
        yield "not every severity of a finding has an alert"
    alerts = [rule for group in only(objects, "PrometheusRule")["spec"]["groups"] for rule in group["rules"]]
    shipped = re.findall(r"- alert: (\w+)", pathlib.Path(chart, "files/alerts.yaml").read_text())
    if [rule["alert"] for rule in alerts] != shipped:
        yield "the alerts differ from files/alerts.yaml"
    for rule in alerts:
        if pods_of_release[:-1] not in rule["expr"] or "job=" in rule["expr"]:
            yield f"{rule['alert']} does not select the pods of this release"
    # A series without the selector would count the members of other releases.
    unselected = rf"\b(up|quorate_voters|quorate_is_voter|etcd_network_known_peers)\b(?!{re.escape(pods_of_release)})"
    if re.search(unselected, " ".join(general)):
        yield "an alert counts targets outside this release"


def part_of_another(helm: str, chart: str) -> set[str]:
    """What a parent chart, such as APISIX's, finds out about its part `etcd`: its name, and its variables."""
    with tempfile.TemporaryDirectory() as folder:
        parent = pathlib.Path(folder, "parent")
        (parent / "templates").mkdir(parents=True)
        shutil.copytree(chart, parent / "charts" / "etcd")
        (parent / "Chart.yaml").write_text("apiVersion: v2\nname: parent\nversion: 1.0.0\n")
        (parent / "values.yaml").write_text("etcd: {enabled: true, prefix: /apisix, auth: {rbac: {create: false}}}\n")
        (parent / "templates" / "map.yaml").write_text(
            "apiVersion: v1\nkind: ConfigMap\nmetadata:\n"
            '  name: {{ include "common.names.fullname" .Subcharts.etcd }}-{{ .Values.etcd.clusterDomain }}\n'
        )
        objects, _ = render(helm, str(parent))
    return {f"{found['kind']}/{found['metadata']['name']}" for found in objects}


def faults_of_values(helm: str, chart: str, file: pathlib.Path) -> Iterator[str]:
    """What is wrong with the chart as these values render it."""
    objects, text = render(helm, chart, "--values", str(file))
    yield from faults(objects)
    yield from faults_of_policy(objects)
    for version in KUBERNETES:
        for found in render(helm, chart, "--values", str(file), "--kube-version", version)[0]:
            if found["kind"] in FOREIGN:
                continue
            try:
                kubernetes_validate.validate(found, version, strict=True)
            except kubernetes_validate.ValidationError as error:
                yield f"{found['kind']} for Kubernetes {version}: {error.message}"
    if text != render(helm, chart, "--values", str(file))[1]:
        yield "rendered again it is different"
    print(f"{file.name}: {len(objects)} objects")


def main() -> None:
    helm, chart = sys.argv[1:]
    subprocess.run([helm, "lint", "--strict", chart], check=True)
    wrong = []
    files = sorted(pathlib.Path(chart, "ci").glob("*-values.yaml"))
    for file in files:
        wrong += [f"{file.name}: {fault}" for fault in faults_of_values(helm, chart, file)]

    objects, _ = render(helm, chart)
    spec = only(objects, "StatefulSet")["spec"]
    for field, expected in IMMUTABLE.items():
        if spec[field] != expected:
            wrong.append(f"{field} is {spec[field]}, Bitnami's {expected}")
    names = sorted(f"{found['kind']}/{found['metadata']['name']}" for found in objects)
    expected = [f"{kind}/my-etcd" for kind in ("NetworkPolicy", "Role", "RoleBinding", "Secret", "Service")]
    expected += ["Service/my-etcd-headless", "ServiceAccount/my-etcd", "StatefulSet/my-etcd"]
    if names != expected:
        wrong.append(f"the objects are {names}")
    wrong += faults_of_growth(helm, chart)
    wrong += faults_of_read_replicas(helm, chart)
    wrong += faults_of_images(helm, chart)
    wrong += faults_of_archive(helm, chart)
    wrong += faults_of_archive_settings(helm, chart)
    wrong += faults_of_archive_key(helm, chart)
    wrong += faults_of_auto_restore(helm, chart)
    wrong += faults_of_safety(helm, chart)
    wrong += faults_of_alerts(helm, chart)
    wrong += faults_of_reused_values(helm, chart)
    wrong += faults_of_running_release(helm, chart)
    wrong += faults_of_release_files(helm)

    # Who looks for the members of a parent chart finds them where Bitnami's are.
    listed = "replicaCount=2,auth.rbac.create=false,rbac.create=false"
    told = environment(render(helm, chart, "--set", listed)[0])
    url = "my-etcd-headless.default.svc.cluster.local:2380"
    for name, value in {
        "ETCD_INITIAL_CLUSTER": f"my-etcd-0=http://my-etcd-0.{url},my-etcd-1=http://my-etcd-1.{url}",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://$(MY_POD_NAME).{url}",
        "ALLOW_NONE_AUTHENTICATION": "yes",
    }.items():
        if told.get(name) != value:
            wrong.append(f"{name} is {told.get(name)}")
    parents = part_of_another(helm, chart)
    for name in ("ConfigMap/my-etcd-cluster.local", "StatefulSet/my-etcd", "Service/my-etcd"):
        if name not in parents:
            wrong.append(f"as a part of another chart: no {name} in {sorted(parents)}")
    if wrong:
        raise SystemExit("\n".join(wrong))
    print(f"{len(files)} files of values: nothing wrong")


if __name__ == "__main__":
    main()
