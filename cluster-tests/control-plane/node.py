"""A control plane node with kubeadm's files, under a directory. It has no scheduler and no kubelet, so pods stay pending."""

import base64
import json
import os
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

Json = dict[str, Any]
# Only a hang takes this long, even on a busy machine.
TIMEOUT_SECONDS = 600
PKI = "/etc/kubernetes/pki"
ENCRYPTION = "/etc/kubernetes/encryption.yaml"
COMPRESSION = "/etc/kubernetes/compression.yaml"
# By default only objects of 1 KiB or more are compressed, so both forms occur. Leases are smaller, but the plugin's clock
# reads them. No wildcard selects Secrets.
COMPRESSION_RULES = [
    {"resources": ["leases.coordination.k8s.io"], "algorithm": "Deflate", "minSize": "64"},
    {"resources": ["secrets", "*.*"], "algorithm": "Deflate"},
]
BEGUN = time.monotonic()


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGUN:4.0f} s  {text}", flush=True)


class Node:
    def __init__(self, root: Path, ip: str, cleanup: ExitStack) -> None:
        self.root, self.ip, self.cleanup = root, ip, cleanup
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(root), "TZ": "UTC", "KUBECONFIG": f"{root}/admin.conf"}
        self.pki = f"{root}{PKI}"

    def attempt(self, command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a line in a shell, as an administrator would."""
        shell = ["bash", "-o", "pipefail", "-c", command]
        return subprocess.run(
            shell, input=stdin, env=self.environment, cwd=self.root, capture_output=True, encoding="utf-8", check=False
        )

    def attend(self, command: str, meanwhile: Callable[[], object]) -> tuple[int, str]:
        """Runs a line that might wait for the work of `meanwhile`. Returns its exit status and its output."""
        shell, output = ["bash", "-o", "pipefail", "-c", command], self.root / "command.log"
        with output.open("w") as log:
            process = subprocess.Popen(
                shell, stdin=subprocess.DEVNULL, env=self.environment, cwd=self.root, stdout=log, stderr=log
            )

        def has_ended() -> bool:
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.5)
                return True
            meanwhile()
            return False

        try:
            self.wait_for(command, has_ended)
        finally:
            process.kill()
        return process.wait(), output.read_text(encoding="utf-8")

    def run(self, command: str, stdin: str = "") -> str:
        done = self.attempt(command, stdin)
        assert done.returncode == 0, f"{command}\n{done.stderr[-3000:]}"
        return done.stdout

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            for name, process in self.processes.items():
                assert process.poll() is None, f"{name} exited; see {self.root}/{name}.log"
            assert time.monotonic() < deadline, f"timed out waiting for {what}"
            time.sleep(0.5)

    def etcdctl(self, arguments: str) -> str:
        client = f"{self.pki}/apiserver-etcd-client"
        tls = f"--cacert={self.pki}/etcd/ca.crt --cert={client}.crt --key={client}.key"
        return self.run(f"etcdctl --endpoints=https://{self.ip}:2379 --command-timeout=5m --dial-timeout=5m {tls} {arguments}")

    def compact(self) -> None:
        revision = json.loads(self.etcdctl("put compacted yes -w json"))["header"]["revision"]
        self.etcdctl(f"compact {revision}")

    def start(self, compresses: bool = False) -> None:
        self.write_certificates()
        self.start_etcd()
        self.start_api_server(compresses)
        self.wait_for("the API server", lambda: self.attempt("kubectl get --raw /readyz").returncode == 0)
        # It must not lose its lease on a busy machine. It still renews it every two seconds.
        lease = "--leader-elect-lease-duration=10m --leader-elect-renew-deadline=9m"
        speed = "--kube-api-qps=1000 --kube-api-burst=1000 --pvclaimbinder-sync-period=1s"
        self.spawn(
            "kube-controller-manager",
            f"--kubeconfig=admin.conf --secure-port=0 --root-ca-file={self.pki}/ca.crt {lease} {speed}",
        )

    def spawn(self, program: str, flags: str) -> None:
        with (self.root / f"{program}.log").open("w") as log:
            process = subprocess.Popen([program, *flags.split()], env=self.environment, cwd=self.root, stdout=log, stderr=log)
        self.processes[program] = process
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)

    def write(self, path: str, text: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding="utf-8")

    def write_certificates(self) -> None:
        Path(self.pki, "etcd").mkdir(parents=True)
        for name, authority, subject in [
            ("ca", "", "/CN=kubernetes"),
            ("etcd/ca", "", "/CN=etcd-ca"),
            ("etcd/server", "etcd/ca", "/CN=etcd"),
            ("apiserver-etcd-client", "etcd/ca", "/CN=kube-apiserver-etcd-client"),
            ("apiserver", "ca", "/CN=kube-apiserver"),
            ("admin", "ca", "/O=system:masters/CN=admin"),
        ]:
            leaf = f"-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{self.ip}"
            signed = f"-CA {authority}.crt -CAkey {authority}.key {leaf}" if authority else ""
            files = f"-keyout {name}.key -out {name}.crt"
            self.run(f"cd {self.pki} && openssl req -x509 -newkey rsa:2048 -nodes -subj {subject} {files} {signed}")
        self.run(f"openssl genrsa -out {self.pki}/sa.key 2048")

    def start_etcd(self) -> None:
        client, peer, files = f"https://{self.ip}:2379", f"http://{self.ip}:2380", f"{self.pki}/etcd"
        self.spawn(
            "etcd",
            f"""--name=node --data-dir=etcd --listen-client-urls={client} --advertise-client-urls={client}
            --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=node={peer}
            --cert-file={files}/server.crt --key-file={files}/server.key --trusted-ca-file={files}/ca.crt --client-cert-auth""",
        )
        self.etcdctl("get ready")

    def start_api_server(self, compresses: bool) -> None:
        def encrypted(resource: str, provider: str) -> str:
            key = base64.b64encode(os.urandom(32)).decode()
            keys = f"      keys:\n      - name: key1\n        secret: {key}\n"
            return f"- resources: [{resource}]\n  providers:\n  - {provider}:\n{keys}  - identity: {{}}\n"

        header = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n"
        self.write(ENCRYPTION, header + encrypted("secrets", "aescbc") + encrypted("widgets.example.com", "aesgcm"))
        # The story compacts etcd itself, so that it never races with the API server's five minutes.
        flags = f"""--advertise-address={self.ip} --bind-address={self.ip} --endpoint-reconciler-type=none
            --authorization-mode=RBAC --client-ca-file={PKI}/ca.crt --encryption-provider-config={ENCRYPTION}
            --etcd-cafile={PKI}/etcd/ca.crt --etcd-certfile={PKI}/apiserver-etcd-client.crt
            --etcd-keyfile={PKI}/apiserver-etcd-client.key --etcd-servers=https://{self.ip}:2379 --etcd-compaction-interval=0
            --service-account-issuer=https://{self.ip}:6443 --service-account-key-file={PKI}/sa.key
            --service-account-signing-key-file={PKI}/sa.key --service-cluster-ip-range=127.96.0.0/16
            --tls-cert-file={PKI}/apiserver.crt --tls-private-key-file={PKI}/apiserver.key --request-timeout=10m"""
        if compresses:
            kind = {"apiVersion": "apiserver.config.k8s.io/v1alpha1", "kind": "StorageCompressionConfiguration"}
            self.write(COMPRESSION, json.dumps({**kind, "compressionResources": COMPRESSION_RULES}))
            flags += f" --storage-compression-config={COMPRESSION} --min-compatibility-version=1.38"
        pod = "apiVersion: v1\nkind: Pod\nmetadata:\n  name: kube-apiserver\nspec:\n  containers:\n  - command:\n"
        command = "".join(f"    - {word}\n" for word in ["kube-apiserver", *flags.split()])
        self.write("/etc/kubernetes/manifests/kube-apiserver.yaml", pod + command)
        cluster = {"server": f"https://{self.ip}:6443", "certificate-authority": f"{self.pki}/ca.crt"}
        user = {"client-certificate": f"{self.pki}/admin.crt", "client-key": f"{self.pki}/admin.key"}
        parts = {"cluster": cluster, "user": user, "context": {"cluster": "test", "user": "test"}}
        kubeconfig = {f"{part}s": [{"name": "test", part: value}] for part, value in parts.items()}
        self.write("admin.conf", json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "test", **kubeconfig}))
        self.spawn("kube-apiserver", flags.replace("=/etc/", f"={self.root}/etc/"))
