"""By default, a restore makes no controller destroy anything or repeat work.

Each case then restores again with the flag from the report. That must do the damage, which shows that the case can fail.

Usage: present.py DIRECTORY IP [CASE...]. The programs come from the PATH; see scripts/lib/past.sh.
"""

import json
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import advice
from node import Json, Node, say
from shop import make
from tenant import claim_spec, selecting, stateful


class Case:
    """One namespace, and a revision to go back to."""

    def __init__(self, node: Node, name: str) -> None:
        self.node, self.name, self.revision = node, name, 0
        self.kubectl(f"create ns {name}")
        self.kubectl("wait --for=create sa/default --timeout=10m")

    def kubectl(self, arguments: str, stdin: str = "") -> str:
        return self.node.run(f"kubectl -n {self.name} {arguments}", stdin)

    def create(self, item: Json) -> None:
        self.kubectl("create -f -", json.dumps(item))

    def get(self, name: str) -> Json:
        item: Json = json.loads(self.kubectl(f"get {name} -o json"))
        return item

    def patch(self, name: str, **spec: object) -> None:
        self.kubectl(f"patch {name} --type=merge -p '{json.dumps({'spec': spec})}'")

    def mark(self) -> None:
        self.revision = json.loads(self.node.etcdctl("get none -w json"))["header"]["revision"]

    def alive(self, types: str) -> set[str]:
        return {it["metadata"]["uid"] for it in self.get(types)["items"] if "deletionTimestamp" not in it["metadata"]}

    def wait_for(self, count: int, types: str) -> None:
        self.node.wait_for(f"{count} {types}", lambda: len(self.alive(types)) == count)

    def observed(self, name: str) -> None:
        """Waits until the workload's controller has acted on its present spec."""
        generation = self.get(name)["metadata"]["generation"]
        self.node.wait_for(name, lambda: self.get(name)["status"].get("observedGeneration", 0) >= generation)

    def restore(self, arguments: str) -> str:
        command = f"kubectl past --host-root {self.node.root} restore -n {self.name} --at {self.revision} {arguments}"
        done = self.node.attempt(f"{command} > restored.yaml")
        say(f"restore {arguments}\n{done.stderr}")
        assert done.returncode == 0 or "nothing is left to restore" in done.stderr
        for line in advice.commands(done.stderr):
            advice.follow(self.node, line)
        return done.stderr

    def check(self, objects: str, types: str, flag: str, settle: Callable[[], object] = lambda: None) -> None:
        """The objects of these types stay the same ones, unless the flag is given."""
        before = self.alive(types)
        report = self.restore(objects)
        settle()
        assert self.alive(types) == before, f"the restore changed the {types}"
        assert f"add --include={flag}" in report
        self.restore(f"{objects} --include={flag}")
        self.node.wait_for(f"the {types} to change", lambda: self.alive(types) != before)


def grow_database(case: Case, **spec: object) -> None:
    claims = [{"metadata": {"name": "data"}, "spec": claim_spec("Delete")}]
    case.create(stateful("db", volumeClaimTemplates=claims, persistentVolumeClaimRetentionPolicy={"whenScaled": "Delete"}))
    case.mark()
    case.patch("sts/db", replicas=3, minReadySeconds=7, **spec)
    case.observed("sts/db")
    case.wait_for(3, "pods")


def replicas(case: Case) -> None:
    def settle() -> None:
        case.observed("sts/db")
        spec = case.get("sts/db")["spec"]
        assert (spec["replicas"], spec.get("minReadySeconds", 0)) == (3, 0)

    grow_database(case)
    case.check("sts/db", "pvc", "fields", settle)


def ordinals(case: Case) -> None:
    grow_database(case, ordinals={"start": 5})
    case.check("sts/db", "pods", "fields", lambda: case.observed("sts/db"))


def orphans(case: Case) -> None:
    grow_database(case)
    case.kubectl("delete sts/db --cascade=orphan")
    case.check("sts/db", "pods,pvc", "fields", lambda: case.observed("sts/db"))


def autoscaler(case: Case) -> None:
    case.create(make("apps/v1", "Deployment", "web", spec=selecting("web")))
    case.kubectl("autoscale deploy/web --max=2")
    case.mark()
    case.kubectl("delete hpa/web")
    case.patch("deploy/web", replicas=4)
    case.wait_for(4, "pods")
    case.check("hpa/web", "pods", "fields", lambda: case.kubectl("wait hpa/web --for=condition=AbleToScale --timeout=10m"))


def daemons(case: Case) -> None:
    case.create(make("v1", "Node", "worker"))
    spec = selecting("agent")
    spec["template"]["spec"] |= {"nodeSelector": {"pool": "canary"}, "tolerations": [{"operator": "Exists"}]}
    case.create(make("apps/v1", "DaemonSet", "agent", spec=spec))
    case.mark()
    case.patch("ds/agent", template={"spec": {"nodeSelector": None}})
    case.kubectl("wait ds/agent --for=jsonpath={.status.currentNumberScheduled}=1 --timeout=10m")
    case.check("ds/agent", "pods", "fields", lambda: case.observed("ds/agent"))


def job(**spec: object) -> Json:
    template = selecting("charge")["template"]
    template["spec"]["restartPolicy"] = "Never"
    return make("batch/v1", "Job", "charge", spec={"template": template, **spec})


def running(case: Case) -> None:
    def settle() -> None:
        spec = case.get("job/charge")["spec"]
        assert (spec["suspend"], spec["parallelism"]) == (False, 3)

    case.create(job(suspend=True, completions=5))
    case.mark()
    case.patch("job/charge", suspend=False, parallelism=3)
    case.wait_for(3, "pods")
    case.check("job/charge", "pods", "fields", settle)


def finished(case: Case) -> None:
    case.create(job(ttlSecondsAfterFinished=0))
    case.wait_for(1, "pods")
    case.mark()
    pod = case.kubectl("get pods -o name").strip()
    case.kubectl(f"""patch {pod} --subresource=status -p '{{"status":{{"phase":"Succeeded"}}}}'""")
    case.node.wait_for("the cleanup", lambda: not case.get("jobs,pods")["items"])
    assert "add --include=jobs" in case.restore("job/charge")
    case.check(f"ns/{case.name}", "jobs,pods", "jobs")


def schedule(case: Case) -> None:
    def miss_a_run(name: str) -> None:
        case.patch(name, suspend=True)
        last = json.dumps({"status": {"lastScheduleTime": f"{now - timedelta(days=2):%FT%TZ}"}})
        case.kubectl(f"patch {name} --subresource=status -p '{last}'")

    now = datetime.now(UTC)
    for name in ["waits", "runs"]:
        case.kubectl(f"create cronjob {name} --image=none --schedule='0 {(now.hour + 12) % 24} * * *'")
    case.mark()
    miss_a_run("cj/waits")
    miss_a_run("cj/runs")
    case.restore("cj/waits")
    assert not case.get("cj/waits")["spec"]["suspend"]
    # The controller gets the changes in order, so the second job shows that it has seen the first CronJob.
    case.restore("cj/runs --include=jobs")
    case.node.wait_for("the missed run", lambda: "runs" in case.kubectl("get jobs -o name"))
    assert len(case.alive("jobs")) == 1, "the restore started a job"


def relabeled(case: Case) -> None:
    def settle() -> None:
        assert case.get(pod)["metadata"]["labels"]["workload"] == "debug"

    case.create(make("apps/v1", "ReplicaSet", "web", spec=selecting("web")))
    case.wait_for(1, "pods")
    case.mark()
    pod = case.kubectl("get pods -o name").strip()
    case.kubectl(f"label {pod} workload=debug --overwrite")
    case.wait_for(2, "pods")
    # Otherwise the controller may delete the adopted pod, before the report's last command has patched it.
    case.kubectl("annotate pods --selector workload=web controller.kubernetes.io/pod-deletion-cost=-1")
    case.check(pod, "pods", "fields", settle)


def versions(*fields: str) -> list[Json]:
    spec = {"type": "object", "properties": {name: {"type": "integer"} for name in fields}}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    return [{"name": "v1", "served": True, "storage": True, "schema": schema}]


def install(case: Case, scope: str, *resources: str) -> str:
    group = f"{case.name}.example.com"
    spec = {"group": group, "scope": scope, "names": {"plural": "stores", "kind": "Store"}, "versions": versions("size")}
    case.create(make("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"stores.{group}", spec=spec))
    case.node.wait_for("the type", lambda: group in case.node.attempt("kubectl api-resources").stdout)
    for name in resources:
        case.create(make(f"{group}/v1", "Store", name, spec={"size": 1}))
    return f"stores.{group}"


def definition(case: Case) -> None:
    stores = install(case, "Namespaced", "orders", "retired")

    def is_updated() -> bool:
        """The API server drops the new field until it has loaded the new schema."""
        case.patch(f"{stores}/orders", size=2, backups=7)
        return "backups" in case.get(f"{stores}/orders")["spec"]

    def settle() -> None:
        assert case.get(f"crd/{stores}")["spec"]["versions"] == versions("size", "backups")
        assert case.get(f"{stores}/orders")["spec"] == {"size": 2, "backups": 7}

    case.mark()
    case.patch(f"crd/{stores}", versions=versions("size", "backups"))
    case.node.wait_for("the new schema", is_updated)
    case.kubectl(f"delete {stores}/retired")
    case.check(f"crd/{stores}", stores, "contents", settle)


def reinstalled(case: Case) -> None:
    stores = install(case, "Cluster", "old")
    case.mark()
    case.kubectl(f"delete crd/{stores}")
    install(case, "Namespaced", "orders")
    case.check(f"crd/{stores}", stores, "conflicts")
    assert case.get(f"{stores}/old")["spec"] == {"size": 1}


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    plays = [replicas, ordinals, orphans, autoscaler, daemons, running, finished, schedule, relabeled, definition, reinstalled]
    cases = {play.__name__: play for play in plays}
    with ExitStack() as cleanup:
        node = Node(Path(sys.argv[1]), sys.argv[2], cleanup)
        node.start()
        for name in sys.argv[3:] or cases:
            cases[name](Case(node, name))
            say(f"The case {name} passed.")


if __name__ == "__main__":
    main()
