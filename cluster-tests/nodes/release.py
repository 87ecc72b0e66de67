"""A release of the chart, in a namespace of its own. It is named `my`, as in the manual."""

import base64
import json
import shutil
import ssl
import subprocess
import time
from contextlib import AbstractContextManager
from typing import Any

from certificates import Authority
from cluster import Cluster
from gateway import Gateway, Load, load
from lab import N1, Failure, expect, expect_in, from_manual, say, share, wait_for, work

ADMIN = "unix:///bitnami/etcd/data/member/admin.sock"
PODS = "app.kubernetes.io/instance=my,app.kubernetes.io/component=etcd"


class Release:
    def __init__(self, cluster: Cluster, namespace: str) -> None:
        self.cluster, self.namespace = cluster, namespace
        self.directory = share() / namespace
        self.directory.mkdir()
        [chart] = (work().parent / "current").glob("etcd-*.tgz")
        self.chart = chart.name
        shutil.copy(chart, self.directory)
        shutil.copy(N1.file("/etc/kubernetes/admin.conf"), self.directory / "kubeconfig")
        self.prelude = f"cd /share/{namespace}; export KUBECONFIG=$PWD/kubeconfig"
        self.run(f"kubectl create namespace {namespace}; kubectl config set-context --current --namespace {namespace}")
        self.gateway = Gateway("", None)
        self.written: set[str] = set()

    def run(self, script: str) -> str:
        """Runs commands in the release's directory, with its namespace as the default."""
        return N1.run(script, prelude=self.prelude)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        return N1.attempt(script, prelude=self.prelude)

    def follow(self, *commands: str) -> str:
        """Runs commands from the manual's page on the chart, in one shell."""
        return self.run("\n".join(from_manual("helm-chart.md", command) for command in commands))

    def install(self, replicas: int = 3, flags: str = "", chart: str = "") -> None:
        self.run(f"helm install my {chart or self.chart} --set replicaCount={replicas} {flags}")
        self.gateway = Gateway(self.password(), self.gateway.tls)
        self.wait_for_members(replicas)
        say(f"installed with replicaCount={replicas}")

    def upgrade(self, flags: str) -> None:
        self.run(f"helm upgrade my {self.chart} --reuse-values {flags}")

    def scale(self, replicas: int) -> None:
        with self.load(f"scale to {replicas}"):
            self.upgrade(f"--set replicaCount={replicas}")
            self.wait_for_members(replicas)

    def uninstall(self) -> None:
        self.run("helm uninstall my")
        wait_for("the pods to stop", lambda: expect("the pods", [], list(self.pods())))

    def lose_volumes(self, *numbers: int) -> None:
        claims = [f"data-my-etcd-{number}" for number in numbers]
        before = {self.get(f"persistentvolumeclaims/{claim}")["spec"]["volumeName"] for claim in claims}
        self.run(f"kubectl delete pvc --wait=false {' '.join(claims)}")
        self.run(f"kubectl delete pod {' '.join(f'my-etcd-{number}' for number in numbers)}")

        def replaced() -> None:
            for claim in claims:
                if self.get(f"persistentvolumeclaims/{claim}")["spec"].get("volumeName") in {None, *before}:
                    raise Failure(f"{claim} has no new volume")

        wait_for("new volumes", replaced)

    def create_certificates(self, side: str) -> str:
        """Creates the Secret SIDE-tls, where SIDE is `client` or `peer`. Returns the flags that require certificates."""
        authority = Authority(self.directory, f"{side}-ca")
        domain = f"{self.namespace}.svc.cluster.local"
        authority.issue(side, f"DNS:*.my-etcd-headless.{domain}", f"DNS:my-etcd.{domain}")
        files = f"--from-file=cert.pem={side}.crt --from-file=key.pem={side}.key --from-file=ca.crt={side}-ca.crt"
        self.run(f"kubectl create secret generic {side}-tls {files}")
        if side == "client":
            self.gateway.tls = ssl.create_default_context(cafile=authority.certificate)
            # The scenarios connect by address, because they run outside the cluster and its DNS.
            self.gateway.tls.check_hostname = False
            self.gateway.tls.load_cert_chain(*authority.issue("application"))
        values = ["secureTransport=true", "enableAuthentication=true", f"existingSecret={side}-tls"]
        return "--set " + ",".join(f"auth.{side}.{value}" for value in values)

    def write_values(self, values: dict[str, Any]) -> None:
        (self.directory / "values.yaml").write_text(json.dumps(values))

    def get(self, path: str, group: str = "api/v1") -> Any:
        return self.cluster.api(f"/{group}/namespaces/{self.namespace}/{path}")

    def password(self) -> str:
        return base64.b64decode(self.get("secrets/my-etcd")["data"]["etcd-root-password"]).decode()

    def pods(self) -> dict[str, Any]:
        return {pod["metadata"]["name"]: pod for pod in self.get(f"pods?labelSelector={PODS}")["items"]}

    def addresses(self) -> dict[str, str]:
        addresses = {name: pod["status"].get("podIP") for name, pod in self.pods().items()}
        expect("the pods without an address", [], [name for name, address in addresses.items() if not address])
        return addresses

    def members(self) -> Any:
        return self.gateway.call(self.addresses()["my-etcd-0"], "cluster/member/list", {})

    def wait_for_pods(self, count: int) -> None:
        """Waits until there are exactly that many pods, all ready and up to date."""

        def check() -> None:
            stateful_set = self.get("statefulsets/my-etcd", "apis/apps/v1")
            status = stateful_set["status"]
            expect("the observed generation", stateful_set["metadata"]["generation"], status.get("observedGeneration"))
            found = {
                name: pod["metadata"]["labels"]["controller-revision-hash"] == status["updateRevision"]
                and "deletionTimestamp" not in pod["metadata"]
                and any(each["type"] == "Ready" and each["status"] == "True" for each in pod["status"].get("conditions", []))
                for name, pod in self.pods().items()
            }
            expect("which pods are ready and up to date", {f"my-etcd-{number}": True for number in range(count)}, found)

        wait_for(f"{count} pods", check)

    def wait_for_members(self, count: int) -> None:
        """Waits for the pods, and until each of them lists exactly those pods as the voters of the same cluster."""

        def check() -> None:
            views = [self.gateway.call(address, "cluster/member/list", {}) for address in self.addresses().values()]
            expect("the number of cluster IDs", 1, len({view["header"]["cluster_id"] for view in views}))
            for view in views:
                found = sorted((member.get("name", ""), member.get("isLearner", False)) for member in view["members"])
                expect("the members, and which are learners", [(f"my-etcd-{number}", False) for number in range(count)], found)

        self.wait_for_pods(count)
        wait_for(f"{count} voters", check)

    def write(self) -> int:
        """Writes a new key through each pod, and returns the last revision."""
        revision = 0
        for name, address in self.addresses().items():
            key = f"{name}/{time.time_ns()}"
            revision = self.gateway.put(address, key)
            self.written.add(key)
        return revision

    def expect_data(self) -> None:
        """Checks that every pod takes a write, and returns all that was written through any of them."""
        self.write()
        for name, address in self.addresses().items():
            expect(f"the keys that {name} lacks", set(), self.written - self.gateway.keys(address))

    def expect_no_restarts(self) -> None:
        restarts = {name: pod["status"]["containerStatuses"][0]["restartCount"] for name, pod in self.pods().items()}
        expect("the restarts of the containers", dict.fromkeys(restarts, 0), restarts)

    def wait_for_log(self, pod: str, text: str) -> None:
        wait_for(f"a line from {pod}", lambda: expect_in("the log", text, self.run(f"kubectl logs {pod} --tail=200")))

    def load(self, step: str) -> AbstractContextManager[Load]:
        return load(self.gateway, self.get("services/my-etcd")["spec"]["clusterIP"], step)

    def run_job(self, cronjob: str, name: str) -> str:
        """Runs a CronJob now, and returns its log."""
        self.run(f"kubectl create job {name} --from=cronjob/{cronjob}")

        def finished() -> Any:
            status = self.get(f"jobs/{name}", "apis/batch/v1")["status"]
            if not status.get("succeeded") and not status.get("failed"):
                raise Failure(f"its status is {status}")
            return status

        status = wait_for(f"the Job {name}", finished)
        log = self.run(f"kubectl logs job/{name}")
        if status.get("failed"):
            raise Failure(f"the Job {name} failed:\n{log}")
        return log

    def describe(self) -> None:
        """Adds the state of the namespace to the scenario's log."""
        self.attempt("kubectl get pod,pvc,job -o wide; kubectl get events --sort-by=.lastTimestamp")
        self.attempt("kubectl logs -l app.kubernetes.io/instance=my --prefix --tail=60 --ignore-errors")

    def remove(self) -> None:
        self.run(f"kubectl delete namespace {self.namespace} --wait=false")
        wait_for("the pods to stop", lambda: expect("the pods", [], list(self.pods())))
