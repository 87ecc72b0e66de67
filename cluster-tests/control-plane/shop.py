"""The objects of the story: the namespace shop, and what it needs from the cluster."""

from pathlib import Path

from node import Json

# Strings that change their type or their bytes unless they are written with care.
TRICKY = [
    *["yes", "No", "on", "y", "~", "null", "", "1e3", "0777", "0o7", "0x1F", "1_000", ".5", "+1", "12:30", ".inf", "<<", "="],
    *["2026-12-26", "2026-12-26T14:05:00Z", "- a", "a: b", "a #b", "*a", "!a", "%a", "{a}", "'", '"', "\\n", " a ", "---", "?"],
    *["a\nb", "a\nb\n", "a\n\n", "\n", " a\nb", "a\n b\n", "a \nb", "a\r\nb\r\n", "a\n\tb\n", "a\n---\nb\n", "a\n# b\n", "\ta"],
    *["Grüße, 世界 🙂", "\x1b[2J", "\x00", "\x7f", "a\x85b", "a\xa0", "a\u2028b", "\ufeffa", "long " * 100],
]
PASSWORD = "correct-horse"
# Makes an object large enough to be compressed.
PADDING = "a" * 4000
DEPLOYMENTS = 20
# Two for each Deployment, one each for the StatefulSet and the Job, and one without an owner.
PODS = 2 * DEPLOYMENTS + 3


def make(api_version: str, kind: str, name: str, **fields: object) -> Json:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def template(app: str, **spec: object) -> Json:
    container = {
        "name": "main",
        "image": "web:1.8.2",
        "env": [{"name": "DB_POOL", "value": "20"}],
        "envFrom": [{"configMapRef": {"name": "pricing"}}],
        "ports": [{"containerPort": 53, "protocol": protocol} for protocol in ["TCP", "UDP"]],
        "readinessProbe": {"httpGet": {"port": 80, "path": "/"}},
        "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
        "securityContext": {"runAsUser": 0, "allowPrivilegeEscalation": False},
    }
    return {"metadata": {"labels": {"app": app}}, "spec": {"containers": [container], **spec}}


def selecting(app: str) -> Json:
    return {"selector": {"matchLabels": {"app": app}}, "template": template(app)}


def storage(name: str) -> Json:
    return {"accessModes": ["ReadWriteOnce"], "storageClassName": name}


def claim(storage_class: str) -> Json:
    return {**storage(storage_class), "resources": {"requests": {"storage": "1Gi"}}}


def cluster(disks: Path) -> list[Json]:
    size = {"type": "integer", "minimum": 0, "maximum": 1e6, "default": 1}
    spec = {"type": "object", "properties": {"size": size}, "x-kubernetes-preserve-unknown-fields": True}
    version = {
        "name": "v1",
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        "subresources": {"status": {}},
        "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
    }
    names = {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"]}
    definition = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}

    def volume(name: str, policy: str) -> Json:
        disk = {"capacity": {"storage": "1Gi"}, "hostPath": {"path": str(disks / name)}}
        return make("v1", "PersistentVolume", name, spec={**storage(name), **disk, "persistentVolumeReclaimPolicy": policy})

    return [
        make("apiextensions.k8s.io/v1", "CustomResourceDefinition", "widgets.example.com", spec=definition),
        make("v1", "Namespace", "shop"),
        volume("kept", "Retain"),
        volume("scratch", "Delete"),
    ]


def workloads() -> list[Json]:
    job = {"template": template("job", restartPolicy="Never")}
    database = {**selecting("db"), "serviceName": "db"}
    database["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": claim("kept")}]
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "idle"}
    return [
        *(make("apps/v1", "Deployment", f"web-{n}", spec={"replicas": 2, **selecting(f"web-{n}")}) for n in range(DEPLOYMENTS)),
        make("apps/v1", "Deployment", "idle", spec={"replicas": 0, **selecting("idle")}),
        make("apps/v1", "StatefulSet", "db", spec=database),
        make("apps/v1", "DaemonSet", "agent", spec=selecting("agent")),
        make("batch/v1", "Job", "migrate", spec=job),
        make("batch/v1", "CronJob", "report", spec={"schedule": "0 3 * * *", "suspend": True, "jobTemplate": {"spec": job}}),
        make("v1", "Pod", "debug", spec=template("debug")["spec"]),
        make("v1", "PersistentVolumeClaim", "cache", spec=claim("scratch")),
        make("autoscaling/v2", "HorizontalPodAutoscaler", "idle", spec={"scaleTargetRef": target, "maxReplicas": 3}),
        make("policy/v1", "PodDisruptionBudget", "web", spec={"maxUnavailable": "50%", "selector": {}}),
    ]


def network() -> list[Json]:
    def service(name: str, *ports: Json, **spec: object) -> Json:
        return make("v1", "Service", name, spec={"selector": {"app": "web-0"}, "ports": ports, **spec})

    backend = {"service": {"name": "web", "port": {"number": 80}}}
    return [
        service("web", {"port": 80, "targetPort": "http"}),
        service("db", {"port": 5432}, clusterIP="None"),
        service("public", {"name": "requested", "port": 80, "nodePort": 30080}, {"name": "any", "port": 81}, type="NodePort"),
        make("networking.k8s.io/v1", "Ingress", "web", spec={"defaultBackend": backend}),
        make("networking.k8s.io/v1", "NetworkPolicy", "open", spec={"podSelector": {}, "ingress": [{}]}),
    ]


def namespace() -> list[Json]:
    rbac = "rbac.authorization.k8s.io"
    role = {"apiGroup": rbac, "kind": "Role", "name": "reader"}
    tricky = {f"key-{n}": text for n, text in enumerate(TRICKY)} | dict.fromkeys(["yes", "1e3", "0777", "null"], "a key")
    return [
        make("v1", "ServiceAccount", "robot", automountServiceAccountToken=False),
        make(f"{rbac}/v1", "Role", "reader", rules=[{"apiGroups": [""], "resources": ["*"], "verbs": ["get"]}]),
        make(f"{rbac}/v1", "RoleBinding", "reader", roleRef=role, subjects=[{"kind": "ServiceAccount", "name": "robot"}]),
        make("v1", "LimitRange", "limits", spec={"limits": [{"type": "Container", "default": {"memory": "1Gi"}}]}),
        make("v1", "ConfigMap", "pricing", data={"currency": "EUR", "rounding": "2"}),
        make("v1", "ConfigMap", "tricky", data=tricky, binaryData={"bytes": "AP8=", "none": ""}),
        *(make("v1", "ConfigMap", f"map-{n}", data={"value": TRICKY[n % len(TRICKY)]}) for n in range(1500)),
        *(make("v1", "Secret", f"login-{n}", stringData={"user": "shop", "password": f"{PASSWORD}-{n}"}) for n in range(300)),
        *(
            make("example.com/v1", "Widget", f"widget-{n}", spec={"ratio": n / 8, "note": TRICKY[n % len(TRICKY)]})
            for n in range(160)
        ),
        make("v1", "ConfigMap", "large", data={"padding": PADDING}),
        make("v1", "Secret", "large", stringData={"padding": PADDING, "password": PASSWORD}),
        make("example.com/v1", "Widget", "large", spec={"padding": PADDING}),
        *network(),
        *workloads(),
        make("v1", "ResourceQuota", "quota", spec={"hard": {"pods": "100", "requests.cpu": "50"}}),
    ]
