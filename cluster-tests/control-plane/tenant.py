"""A namespace drawn from a seed: applications in git, the tools that deploy them, and changes made by hand.

Twins have the same seed. They differ only in their names and in the addresses that they choose.
"""

import base64
import json
from dataclasses import dataclass
from random import Random

from node import Json, Node
from shop import TRICKY, make

# Each application is deployed by the tool of the same name.
TOOLS = {
    "client": "kubectl apply -n {namespace} -f {app}/templates",
    "server": "kubectl apply -n {namespace} -f {app}/templates --server-side --field-manager=flux",
    "chart": "helm upgrade --install -n {namespace} chart {app}",
    # Helm 3 works like this, and so does Helm 4 for the releases that it inherits.
    "legacy": "helm upgrade --install -n {namespace} legacy {app} --server-side=false",
}
RELEASES = ["chart", "legacy"]
POLICIES = ["Retain", "Delete"]


def selecting(name: str, claim: str = "") -> Json:
    """The selector and pod template of a workload. Without a grace period, its pods need no kubelet to go away."""
    spec: Json = {"containers": [{"name": "main", "image": "web:1.8.2"}], "terminationGracePeriodSeconds": 0}
    if claim:
        spec["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]
    labels = {"workload": name}
    return {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}


def stateful(name: str, claim: str = "", **spec: object) -> Json:
    # Pods never become ready here, so they must not wait for each other.
    return make("apps/v1", "StatefulSet", name, spec={**selecting(name, claim), "podManagementPolicy": "Parallel", **spec})


def claim_spec(policy: str) -> Json:
    return {"accessModes": ["ReadWriteOnce"], "storageClassName": policy.lower(), "resources": {"requests": {"storage": "1Gi"}}}


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass
class Application:
    manifests: list[Json]
    # Arguments of kubectl.
    changes_by_hand: list[str]


class Tenant:
    def __init__(self, seed: int, is_twin: bool) -> None:
        self.seed = seed
        self.name = f"seed{seed}-{'twin' if is_twin else 'hit'}"
        self.group = f"{self.name}.example.com"
        self.definition = f"databases.{self.group}"
        # Kubernetes assigns addresses and ports from the top of their ranges, so these are free.
        self.addresses = {app: f"127.96.0.{10 + 2 * n + is_twin}" for n, app in enumerate(TOOLS)}
        self.ports = {app: 30010 + 2 * n + is_twin for n, app in enumerate(TOOLS)}
        draw = Random(f"tenant {seed}")
        self.apps = [draw.choice(RELEASES), *draw.sample(["client", "server"], draw.choice([1, 2, 2]))]
        self.database_app, self.store_app, self.uploads_app = (draw.choice(self.apps) for _ in range(3))
        self.is_database_namespaced = draw.random() < 0.7

    def foundation(self) -> list[Json]:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        definition = {
            "group": self.group,
            "scope": "Namespaced" if self.is_database_namespaced else "Cluster",
            "names": {"plural": "databases", "kind": "Database"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }
        namespace = make("v1", "Namespace", self.name)
        namespace["metadata"]["labels"] = {"team": "shop"}
        return [namespace, make("apiextensions.k8s.io/v1", "CustomResourceDefinition", self.definition, spec=definition)]

    def application(self, app: str, version: int) -> Application:
        """Each version changes some fields, adds one, and drops the one that the previous version added."""
        draw = Random(f"{app} {self.seed}")
        parts = [self.settings(app, version, draw), self.web(app, draw), self.storage(app, version, draw)]
        manifests = [manifest for part in parts for manifest in part.manifests]
        for manifest in manifests:
            manifest["metadata"]["labels"] = {"app": app, "version": str(version), f"only-in-{version}": "true"}
        return Application(manifests, [change for part in parts for change in part.changes_by_hand if draw.random() < 0.7])

    def settings(self, app: str, version: int, draw: Random) -> Application:
        # YAML parsers reject some control characters in JSON.
        note = draw.choice([text for text in TRICKY if text.replace("\n", "").isprintable()])
        data = {"version": str(version), f"only-in-{version}": "true", "note": note}
        rules = [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]}]
        manifests = [
            make("v1", "ConfigMap", app, data=data),
            make("v1", "Secret", app, data={"token": encoded(f"token-{version}"), f"only-in-{version}": encoded("true")}),
        ]
        optional = [
            make("v1", "ServiceAccount", app),
            make("rbac.authorization.k8s.io/v1", "ClusterRole", f"{self.name}-{app}", rules=rules),
        ]
        if app != "client":
            # This is too large for the annotation of a client-side apply, once its brackets are escaped.
            optional.append(make("v1", "ConfigMap", f"{app}-page", data={"index.html": "<p>a</p>" * 12_000}))
        changes = [
            f"""patch cm/{app} -p '{{"data":{{"by-hand":"true"}}}}'""",
            f"annotate secret/{app} rotated=never",
            f"create secret generic {app}-by-hand --from-literal=key=only-copy",
        ]
        return Application(manifests + [it for it in optional if draw.random() < 0.4], changes)

    def web(self, app: str, draw: Random) -> Application:
        name = f"{app}-web"
        ports: list[Json] = [{"name": "http", "port": 80}, {"name": "metrics", "port": 81}]
        service: Json = {"selector": {"workload": name}, "ports": ports}
        service["type"] = draw.choice(["ClusterIP", "NodePort", "LoadBalancer"])
        if service["type"] != "ClusterIP" and draw.random() < 0.7:
            ports[0]["nodePort"] = self.ports[app]
        if draw.random() < 0.6:
            service["clusterIP"] = self.addresses[app]
        elif service["type"] == "ClusterIP" and draw.random() < 0.5:
            service["clusterIP"] = "None"
        # Git leaves the number of replicas to others.
        deployment = make("apps/v1", "Deployment", name, spec=selecting(name, "uploads" if app == self.uploads_app else ""))
        changes = [f"scale deploy/{name} --replicas={draw.choice([2, 3])}", f"label svc/{name} tier=gold"]
        return Application([deployment, make("v1", "Service", name, spec=service)], changes)

    def storage(self, app: str, version: int, draw: Random) -> Application:
        result = Application([], [])
        if app == self.uploads_app:
            for name in ["uploads", "unused"]:
                claim = make("v1", "PersistentVolumeClaim", name, spec=claim_spec(draw.choice(POLICIES)))
                if app in RELEASES and draw.random() < 0.3:
                    claim["metadata"]["annotations"] = {"helm.sh/resource-policy": "keep"}
                result.manifests.append(claim)
        if app == self.store_app:
            template = {"metadata": {"name": "data"}, "spec": claim_spec(draw.choice(POLICIES))}
            retention = {"whenDeleted": draw.choice(POLICIES), "whenScaled": "Retain"}
            store = stateful("store", volumeClaimTemplates=[template], persistentVolumeClaimRetentionPolicy=retention)
            result.manifests.append(store)
            result.changes_by_hand.append("scale sts/store --replicas=2")
        if app == self.database_app:
            spec = {"policy": draw.choice(POLICIES), "version": version, f"only-in-{version}": True}
            result.manifests.append(make(f"{self.group}/v1", "Database", "db", spec=spec))
        return result

    def deploy(self, node: Node, version: int) -> str:
        """Checks out a version, and returns the command that deploys it."""
        commands = [f"kubectl apply -f {self.name}/foundation.json"] if version > 1 else []
        for app in self.apps:
            directory = f"{self.name}/{app}"
            node.write(f"{directory}/Chart.yaml", json.dumps({"apiVersion": "v2", "name": app, "version": f"{version}.0.0"}))
            for n, manifest in enumerate(self.application(app, version).manifests):
                node.write(f"{directory}/templates/{n:02}.yaml", json.dumps(manifest, indent=1, ensure_ascii=False))
            commands.append(TOOLS[app].format(namespace=self.name, app=directory))
        return " && ".join(commands)

    def create(self, node: Node) -> None:
        node.write(f"{self.name}/foundation.json", "\n".join(map(json.dumps, self.foundation())))
        node.run(f"kubectl apply -f {self.name}/foundation.json")
        node.run(f"kubectl wait --for=condition=Established crd/{self.definition} --timeout=10m")
        node.run(self.deploy(node, 1))
        for app in self.apps:
            for change in self.application(app, 1).changes_by_hand:
                node.run(f"kubectl -n {self.name} {change}")
