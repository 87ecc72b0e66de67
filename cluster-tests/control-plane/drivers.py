"""The programs that a real cluster has besides its control plane: a scheduler, a storage driver and an operator.

They act only when a test calls them, so the test decides who wins each race.
"""

from collections import Counter
from collections.abc import Iterator

from api import Api
from node import Json
from shop import make
from tenant import POLICIES, Tenant, claim_spec, encoded, stateful

# Objects by `Kind/name`.
State = dict[str, Json]
DRIVER = "disks.example.com"
# A storage driver holds on to a volume with the policy Delete until it has destroyed the disk.
FINALIZER = "external-provisioner.volume.kubernetes.io/finalizer"
VOLUMES = "/api/v1/persistentvolumes"
CORE = ["configmaps", "secrets", "services", "serviceaccounts", "persistentvolumeclaims", "pods"]
APPS = ["deployments", "replicasets", "statefulsets"]


def cluster() -> list[Json]:
    classes = [make("storage.k8s.io/v1", "StorageClass", it.lower(), provisioner=DRIVER, reclaimPolicy=it) for it in POLICIES]
    return [make("v1", "Node", "worker"), *classes]


def of_kind(state: State, kind: str) -> list[Json]:
    return [item for item in state.values() if item["kind"] == kind]


def is_terminating(item: Json) -> bool:
    return "deletionTimestamp" in item["metadata"]


def claims_of(pod: Json) -> list[str]:
    return [it["persistentVolumeClaim"]["claimName"] for it in pod["spec"].get("volumes", []) if "persistentVolumeClaim" in it]


def can_start(state: State, pod: Json) -> bool:
    claims = [state.get(f"PersistentVolumeClaim/{name}") for name in claims_of(pod)]
    return all(claim and claim["status"]["phase"] == "Bound" and not is_terminating(claim) for claim in claims)


def pods_of(state: State, workload: Json) -> list[Json]:
    return [pod for pod in of_kind(state, "Pod") if pod["metadata"]["labels"]["workload"] == workload["metadata"]["name"]]


class Drivers:
    def __init__(self, api: Api, tenant: Tenant) -> None:
        self.api, self.tenant = api, tenant
        self.core, self.apps = (f"{it}/namespaces/{tenant.name}" for it in ["/api/v1", "/apis/apps/v1"])
        # The disks that exist. Each has the name of its volume, and holds data if that ends with -1.
        self.disks: set[str] = set()
        self.generated: Counter[str] = Counter()
        self.known_databases: set[str] = set()
        # While this is set, the storage driver is too slow to destroy anything.
        self.is_slow = False

    def observe(self) -> State:
        tenant, named = self.tenant, "?fieldSelector=metadata.name="
        paths = [
            f"/api/v1/namespaces{named}{tenant.name}",
            f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions{named}{tenant.definition}",
            f"/apis/{tenant.group}/v1/databases",
            "/apis/rbac.authorization.k8s.io/v1/clusterroles?labelSelector=app",
            VOLUMES,
            *(f"{self.core}/{it}" for it in CORE),
            *(f"{self.apps}/{it}" for it in APPS),
        ]
        items = [item for path in paths for item in self.api.items(path)]
        shared = ["ClusterRole", "PersistentVolume"]
        own = [it for it in items if it["kind"] not in shared or it["metadata"]["name"].startswith(tenant.name)]
        return {f"{item['kind']}/{item['metadata']['name']}": item for item in own}

    def run_storage(self, state: State) -> None:
        volumes = of_kind(state, "PersistentVolume")
        promised = {volume["spec"].get("claimRef", {}).get("uid") for volume in volumes}
        for claim in of_kind(state, "PersistentVolumeClaim"):
            is_requested = "volume.kubernetes.io/storage-provisioner" in claim["metadata"].get("annotations", {})
            if is_requested and "volumeName" not in claim["spec"] and claim["metadata"]["uid"] not in promised:
                self.provision(claim)
        for volume in volumes:
            metadata, is_kept = volume["metadata"], volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
            is_doomed = not is_kept and volume["status"]["phase"] == "Released" and not self.is_slow
            path = f"{VOLUMES}/{metadata['name']}"
            if is_doomed:
                self.disks.discard(volume["spec"]["csi"]["volumeHandle"])
                self.api.request("DELETE", path)
            if (is_doomed or is_kept) and FINALIZER in metadata.get("finalizers", []):
                finalizers = [it for it in metadata["finalizers"] if it != FINALIZER]
                self.api.request(
                    "PATCH", path, {"metadata": {"finalizers": finalizers, "resourceVersion": metadata["resourceVersion"]}}
                )

    def provision(self, claim: Json) -> None:
        metadata, policy = claim["metadata"], claim["spec"]["storageClassName"].title()
        self.generated[metadata["name"]] += 1
        name = f"{self.tenant.name}-{metadata['name']}-{self.generated[metadata['name']]}"
        reference = {key: metadata[key] for key in ["namespace", "name", "uid", "resourceVersion"]}
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "1Gi"},
            "claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim", **reference},
            "csi": {"driver": DRIVER, "volumeHandle": name},
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": policy.lower(),
        }
        volume = make("v1", "PersistentVolume", name, spec=spec)
        volume["metadata"]["annotations"] = {"pv.kubernetes.io/provisioned-by": DRIVER}
        volume["metadata"]["finalizers"] = [FINALIZER] * (policy == "Delete")
        assert self.api.request("POST", VOLUMES, volume)
        self.disks.add(name)

    def run_scheduler(self, state: State) -> None:
        for pod in of_kind(state, "Pod"):
            if "nodeName" not in pod["spec"] and can_start(state, pod):
                name = pod["metadata"]["name"]
                self.api.request(
                    "POST", f"{self.core}/pods/{name}/binding", make("v1", "Binding", name, target={"name": "worker"})
                )

    def run_operator(self, state: State) -> None:
        """Creates what a new database lacks, and adopts the rest. After that, it only replaces a missing StatefulSet."""
        database, namespace = state.get("Database/db"), state.get(f"Namespace/{self.tenant.name}")
        if not database or not namespace or is_terminating(database) or is_terminating(namespace):
            return
        uid = database["metadata"]["uid"]
        owners = [{"apiVersion": database["apiVersion"], "kind": "Database", "name": "db", "uid": uid, "controller": True}]
        parts = {f"{self.apps}/statefulsets": stateful("db-server", "db-data")}
        is_new = uid not in self.known_databases
        if is_new:
            # A password that is generated again is a different one.
            self.known_databases.add(uid)
            generated = f"number-{len(self.known_databases)}"
            claim = claim_spec(database["spec"]["policy"])
            parts = {
                f"{self.core}/secrets": make("v1", "Secret", "db-root", data={"password": encoded(generated)}),
                f"{self.core}/configmaps": make("v1", "ConfigMap", "db-identity", data={"cluster-id": generated}),
                f"{self.core}/persistentvolumeclaims": make("v1", "PersistentVolumeClaim", "db-data", spec=claim),
                **parts,
            }
        for path, part in parts.items():
            name = part["metadata"]["name"]
            part["metadata"]["ownerReferences"] = owners
            if f"{part['kind']}/{name}" not in state:
                self.generated[f"{part['kind']}/{name}"] += 1
                self.api.request("POST", path, part)
            elif is_new:
                self.api.request("PATCH", f"{path}/{name}", {"metadata": {"ownerReferences": owners}})

    def run_all(self) -> State:
        """Returns the state that they acted on."""
        state = self.observe()
        self.run_storage(state)
        self.run_scheduler(state)
        self.run_operator(state)
        return state


def unfinished(state: State, is_slow: bool) -> Iterator[str]:
    """The objects on which Kubernetes' own controllers still have work to do. An object that is stuck is finished."""
    uids = {item["metadata"]["uid"] for item in state.values()}
    held = {name for pod in of_kind(state, "Pod") if "nodeName" in pod["spec"] for name in claims_of(pod)}
    for key, item in state.items():
        metadata, spec, status = item["metadata"], item.get("spec", {}), item.get("status", {})
        is_done = not is_terminating(item) and all(owner["uid"] in uids for owner in metadata.get("ownerReferences", []))
        match item["kind"]:
            case "Namespace":
                is_done &= {"ServiceAccount/default", "ConfigMap/kube-root-ca.crt"} <= state.keys()
            case "Deployment" | "StatefulSet":
                is_done &= status.get("observedGeneration") == metadata["generation"]
                is_done &= len(pods_of(state, item)) == spec["replicas"]
            case "PersistentVolumeClaim" if is_terminating(item):
                is_done = metadata["name"] in held
            case "PersistentVolumeClaim":
                is_done &= is_claim_finished(state, item)
            case "PersistentVolume":
                is_done = is_volume_finished(item, uids, is_slow)
        if not is_done:
            yield key


def is_claim_finished(state: State, claim: Json) -> bool:
    store = state.get("StatefulSet/store")
    if store and claim["metadata"]["name"].startswith("data-store-"):
        is_adopted = store["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Delete"
        if is_adopted and "ownerReferences" not in claim["metadata"]:
            return False
    phase = claim["status"]["phase"]
    if "volumeName" not in claim["spec"]:
        return bool(phase == "Lost")
    volume = state.get(f"PersistentVolume/{claim['spec']['volumeName']}")
    can_bind = volume and volume["spec"].get("claimRef", {}).get("uid") in [None, claim["metadata"]["uid"]]
    return bool(phase == "Bound" and volume and volume["status"]["phase"] == "Bound") if can_bind else bool(phase != "Bound")


def is_volume_finished(volume: Json, uids: set[str], is_slow: bool) -> bool:
    uid = volume["spec"].get("claimRef", {}).get("uid")
    phase = "Bound" if uid in uids else "Released" if uid else "Available"
    is_held = phase == "Bound" or (is_slow and FINALIZER in volume["metadata"].get("finalizers", []))
    return volume["status"]["phase"] == phase and (is_held or not is_terminating(volume))
