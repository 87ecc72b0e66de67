"""A client for the API server. Polling with kubectl would cost more than everything else in a test."""

import http.client
import json
import ssl
import time

from node import TIMEOUT_SECONDS, Json, Node


class Api:
    def __init__(self, node: Node) -> None:
        tls = ssl.create_default_context(cafile=f"{node.pki}/ca.crt")
        # The node's certificates lack extensions that only strict clients require.
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        tls.load_cert_chain(f"{node.pki}/admin.crt", f"{node.pki}/admin.key")
        self.connection = http.client.HTTPSConnection(node.ip, 6443, timeout=TIMEOUT_SECONDS, context=tls)
        self.last_used = time.monotonic()

    def request(self, method: str, path: str, body: Json | None = None) -> Json | None:
        """Returns nothing if the object or its namespace is gone, or if another writer came first."""
        # The server closes a connection after 90 idle seconds. The client opens a new one when it needs it.
        if time.monotonic() - self.last_used > 30:
            self.connection.close()
        self.last_used = time.monotonic()
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Content-Type": content, "User-Agent": "driver"}
        self.connection.request(method, path, json.dumps(body) if body else None, headers)
        response = self.connection.getresponse()
        text = response.read().decode()
        if response.status in [404, 409] or (response.status == 403 and "NamespaceTerminating" in text):
            return None
        assert response.status < 300, f"{method} {path}: {text}"
        result: Json = json.loads(text)
        return result

    def items(self, path: str) -> list[Json]:
        found = self.request("GET", path)
        if not found:
            return []
        return [{"kind": found["kind"].removesuffix("List"), **item} for item in found["items"]]
