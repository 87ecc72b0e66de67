"""A namespace is deleted twice, and `kubectl past` brings it back: from the running etcd, and from a snapshot.

The API server compresses its larger objects.

Usage: story.py DIRECTORY IP. The programs come from the PATH; see scripts/lib/past.sh.
"""

import base64
import json
import re
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import advice
import shop
from node import Json, Node, say

# Objects by `Kind/name`.
State = dict[str, Json]
CLAIM_WITH_LOST_DISK = "PersistentVolumeClaim/cache"


def comparable(item: Json) -> Json:
    """Masks what Kubernetes chooses anew for a new object. It shares no code with the program under test."""
    text = re.sub(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID", json.dumps(item))
    text = re.sub(r"kube-api-access-\w+", "TOKEN", text)
    text = re.sub(r'"127\.96\.\d+\.\d+"', '"CLUSTER_IP"', text)
    copy: Json = json.loads(re.sub(r'("name": "any", "nodePort": )\d+', r"\g<1>0", text))
    copy.pop("status", None)
    for name in ["resourceVersion", "generation", "creationTimestamp"]:
        copy["metadata"].pop(name, None)
    if copy["kind"] == "Job":
        # Only a Job that is created without labels gets these from its pod template.
        for name in ["controller-uid", "batch.kubernetes.io/controller-uid"]:
            copy["metadata"]["labels"].pop(name, None)
    annotations = copy["metadata"].setdefault("annotations", {})
    for name in [
        "deployment.kubernetes.io/revision",
        # A restored claim names its volume, so the controller has no choice to make.
        "pv.kubernetes.io/bound-by-controller",
    ]:
        annotations.pop(name, None)
    return copy


def as_stored(served: Json) -> Json:
    """Undoes the two conversions that the API server makes when it reads these objects."""
    if served["kind"] == "StatefulSet":
        for claim in served["spec"]["volumeClaimTemplates"]:
            del claim["apiVersion"], claim["kind"]
    if served["kind"] == "ClusterTrustBundle":
        # This kind is stable since 1.37, but 1.38 still stores its beta version.
        served["apiVersion"] += "beta1"
    return served


def differing(old: State, new: State) -> set[str]:
    return {name for name in old.keys() | new.keys() if old.get(name) != new.get(name)}


def expect(text: str, *patterns: str) -> None:
    for pattern in patterns:
        assert re.search(pattern, text, re.M), f"no {pattern!r} in:\n{text}"


class Story:
    def __init__(self, node: Node, disks: Path) -> None:
        self.node, self.disks, self.run = node, disks, node.run

    def past(self, arguments: str, succeeds: bool = True) -> str:
        """Both streams of the plugin."""
        begun = time.monotonic()
        done = self.node.attempt(f"kubectl past --host-root {self.node.root} {arguments}")
        text = done.stderr + done.stdout
        say(f"kubectl past {arguments}  ({time.monotonic() - begun:.1f} s)\n" + "".join(text.splitlines(True)[:40]))
        assert (done.returncode == 0) == succeeds
        assert shop.PASSWORD not in text
        # A Secret's data is in base64. Only whole groups of three bytes are encoded the same way whatever follows them.
        assert base64.b64encode(shop.PASSWORD.encode()).decode()[: len(shop.PASSWORD) // 3 * 4] not in text
        return text

    def listed(self, scope: str, flags: str) -> list[Json]:
        types = set(self.run(f"kubectl api-resources --verbs=list,watch -o name {scope}").split())
        types -= {"events", "events.events.k8s.io", "leases.coordination.k8s.io"}
        items: list[Json] = json.loads(self.run(f"kubectl get {','.join(types)} -o json {flags}"))["items"]
        return items

    def state(self) -> State:
        """The namespace once its controllers are done. Of their objects only the pods are counted, because names are random."""
        pods = "kubectl get pods -n shop -o name"
        self.node.wait_for("the pods", lambda: len(self.run(pods).split()) == shop.PODS)
        self.run("kubectl wait -n shop --timeout=10m --for=create pvc/data-db-0 cm/kube-root-ca.crt")
        self.wait_for_phase("pvc/data-db-0", "Bound")
        items = [*self.listed("--namespaced", "-n shop"), json.loads(self.run("kubectl get ns/shop -o json"))]
        own = [item for item in items if "ownerReferences" not in item["metadata"] and item["kind"] != "Endpoints"]
        return {f"{item['kind']}/{item['metadata']['name']}": comparable(item) for item in own}

    def wait_for_phase(self, name: str, phase: str) -> None:
        self.run(f"kubectl wait -n shop {name} --for=jsonpath={{.status.phase}}={phase} --timeout=10m")

    def fill(self) -> State:
        for disk in ["kept", "scratch"]:
            (self.disks / disk).mkdir()
            (self.disks / disk / "data").touch()
        self.run("kubectl create -f -", "\n".join(map(json.dumps, shop.cluster(self.disks))))
        self.run("kubectl wait --for=condition=Established crd/widgets.example.com --timeout=10m")
        self.run("kubectl wait --for=create -n shop sa/default --timeout=10m")
        self.run("kubectl create -n shop --save-config --field-manager=helm -f -", "\n".join(map(json.dumps, shop.namespace())))
        self.wait_for_phase("pvc/cache", "Bound")
        state = self.state()
        say(f"The namespace has {len(state)} objects without an owner.")
        assert len(state) >= 2000
        return state

    def check_storage(self) -> None:
        """Shows that the story covers compression and encryption, each alone and both together."""

        def stored(key: str) -> bytes:
            return base64.b64decode(json.loads(self.node.etcdctl(f"get /registry/{key} -w json"))["kvs"][0]["value"])

        for folder, small, large, name in [
            ("configmaps", b"k8s\0", b"\0k8s\x01", "pricing"),
            ("secrets", b"k8s:enc:aescbc:", b"k8s:enc:aescbc:", "login-0"),
            ("example.com/widgets", b"k8s:enc:aesgcm:", b"k8s:enc:aesgcm:", "widget-0"),
        ]:
            assert stored(f"{folder}/shop/{name}").startswith(small), folder
            value = stored(f"{folder}/shop/large")
            # Under encryption, only the size shows the compression.
            assert value.startswith(large), folder
            assert len(value) < len(shop.PADDING), folder
        lease = "leases/kube-system/kube-controller-manager"
        assert stored(lease).startswith(b"\0k8s"), lease

    def check_decoding(self) -> None:
        served = self.listed("", "-A --show-managed-fields")
        self.past("get all -A --full --show-secrets -o json > stored.json")
        stored = {item["metadata"].get("uid"): item for item in json.loads(self.run("cat stored.json"))["items"]}
        pairs = [(as_stored(item), stored[item["metadata"]["uid"]]) for item in served]
        # A controller can write between the two reads.
        pairs = [
            (one, other) for one, other in pairs if one["metadata"]["resourceVersion"] == other["metadata"]["resourceVersion"]
        ]
        wrong = [pair for pair in pairs if pair[0] != pair[1]]
        self.node.write("wrong.json", json.dumps(wrong, indent=1, sort_keys=True))
        assert not wrong, f"{len(wrong)} objects differ; see {self.node.root}/wrong.json"
        assert len(pairs) >= 2000
        say(f"{len(pairs)} objects of {len({one['kind'] for one, _ in pairs})} kinds are exactly what the API server returns.")

    def quiet_second(self) -> str:
        """A time of day after all changes so far, and before all later ones, according to the controller manager's lease."""

        def renewed() -> datetime:
            lease = "lease/kube-controller-manager -n kube-system"
            return datetime.fromisoformat(self.run(f"kubectl get {lease} -o jsonpath={{.spec.renewTime}}"))

        now = datetime.now(UTC)
        self.node.wait_for("a renewal", lambda: renewed() > now)
        second = renewed().replace(microsecond=0) + timedelta(seconds=1)
        self.node.wait_for("another renewal", lambda: renewed() > second)
        return f"{second:%T}"

    def change(self) -> None:
        before = self.quiet_second()
        for command in [
            """patch cm/pricing -p '{"data":{"currency":"USD"}}'""",
            """patch cm/pricing -p '{"data":{"rounding":null}}' --field-manager=remover""",
            """patch secret/login-0 -p '{"stringData":{"password":"other"}}' --field-manager=vault""",
            """patch widget/widget-0 --type=merge -p '{"spec":{"size":5}}'""",
            "set image deploy/idle main=web:1.9.0",
            "label svc/web tier=gold",
            "create cm new --from-literal=a=b",
        ]:
            self.run(f"kubectl -n shop {command}")
        self.node.etcdctl("snapshot save after.db")
        fields = [
            r"data\.currency +EUR -> USD +kubectl-patch$",
            r"data\.rounding +2 -> \(none\) +\(not recorded\)$",
            r"secret/login-0 .*data\.password +changed +vault$",
            r"widget-0 .*size +1 -> 5 +kubectl-patch$",
            r"deploy/idle .*containers\[main\]\.image +web:1\.8\.2 -> web:1\.9\.0 +kubectl-set$",
            r"cm/new +created +kubectl-create$",
        ]
        expect(self.past(f"changes -n shop --from {before}"), *fields)
        for sources in [f"--from {before}", "--file before.db --live", "--file before.db --file after.db"]:
            expect(self.past(f"diff -n shop {sources}"), *fields, r"data\.user +unchanged")
        expect(self.past(f"get cm/pricing -n shop --at {before} -o yaml"), "currency: EUR")
        expect(self.past("changes cm/pricing -n shop"), "^deploy/web-0 uses it")
        undo = self.past("changes svc/web -n shop").split("To undo the last change: ")[1]
        expect(undo, "--host-root")
        undone = self.node.attempt(f"{undo.splitlines()[0]} > restored.yaml")
        assert undone.returncode == 0, undone.stderr
        for command in advice.commands(undone.stderr):
            advice.follow(self.node, command)
        assert "gold" not in self.run("kubectl get svc/web -n shop -o yaml")

    def restore(self, arguments: str) -> str:
        """Runs the commands of the report, and returns it."""
        report = self.past(f"restore {arguments} > restored.yaml")
        for command in advice.commands(report):
            advice.follow(self.node, command)
        say("Applied.")
        return report

    def delete_and_restore(self, expected: State, from_snapshot: bool) -> None:
        self.run("kubectl delete ns/shop --timeout=10m")
        self.wait_for_phase("pv/kept", "Released")
        self.run("kubectl wait --for=delete pv/scratch --timeout=10m")
        say("The namespace is deleted.")
        if from_snapshot:
            self.node.compact()
            expect(self.past("restore ns/shop", succeeds=False), "ns/shop", "--file")
            # A snapshot alone cannot show that a disk was destroyed later.
            expect(self.past("restore ns/shop --file before.db > /dev/null"), "pvc/cache .*--live")
            # The job could have finished between the snapshot and the compaction.
            expect(self.past("restore ns/shop --file before.db --live > /dev/null"), "job/migrate.*--include=jobs")
        report = self.restore("ns/shop --show-secrets" + " --file before.db --live --include=jobs" * from_snapshot)
        expect(report, "pvc/cache gets an empty disk")
        found = self.state()
        self.node.write("expected.json", json.dumps(expected, indent=1, sort_keys=True))
        self.node.write("found.json", json.dumps(found, indent=1, sort_keys=True))
        assert differing(expected, found) == {CLAIM_WITH_LOST_DISK}, differing(expected, found)
        assert "volumeName" not in found[CLAIM_WITH_LOST_DISK]["spec"]
        assert found["PersistentVolumeClaim/data-db-0"]["spec"]["volumeName"] == "kept"
        self.wait_for_phase("pv/kept", "Bound")
        assert [file.parent.name for file in self.disks.glob("*/data")] == ["kept"]
        say(f"All {len(found)} objects are back, and the retained disk is bound again.")

    def delete_and_restore_definition(self) -> None:
        def state() -> list[Json]:
            names = ["crd/widgets.example.com", "widgets -n shop"]
            definition, widgets = (json.loads(self.run(f"kubectl get {name} -o json")) for name in names)
            return [comparable(item) for item in [definition, *widgets["items"]]]

        before = state()
        self.run("kubectl delete crd/widgets.example.com --timeout=10m")
        # Otherwise kubectl remembers the type.
        self.run("rm -r .kube/cache")
        self.restore("crd/widgets.example.com")
        assert state() == before
        say(f"The definition is back with its {len(before) - 1} resources.")

    def play(self) -> None:
        original = self.fill()
        self.check_storage()
        self.check_decoding()
        self.node.etcdctl("snapshot save before.db")
        self.change()
        changed = self.state()
        # This shows that the comparison can fail.
        edited = {"ConfigMap/pricing", "ConfigMap/new", "Secret/login-0", "Widget/widget-0", "Deployment/idle"}
        assert differing(original, changed) == edited, differing(original, changed)
        self.delete_and_restore(changed, from_snapshot=False)
        self.delete_and_restore(original, from_snapshot=True)
        self.delete_and_restore_definition()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with ExitStack() as cleanup:
        # The controller manager destroys a hostPath volume only if it is under /tmp.
        disks = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        node = Node(Path(sys.argv[1]), sys.argv[2], cleanup)
        node.start(compresses=True)
        say("The control plane is running.")
        Story(node, disks).play()
