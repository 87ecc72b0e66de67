"""The API of Kubernetes: who has a pod's token reads what the rendered role lets it read."""

import asyncio
import json
import ssl
from collections.abc import Callable

import trustme

from rendered import Object, only

from .network import API_SERVER


class ApiServer:
    def __init__(self, objects: Callable[[], list[Object]], pods: Callable[[], int]) -> None:
        """`objects`: all that there are; `pods`: how many pods the set has."""
        self._objects, self._pods = objects, pods
        self._authority = trustme.CA()
        # What is in the folder of a pod's service account.
        self.account = {
            "namespace": "default",
            "token": "a-token-of-this-hour",
            "ca.crt": self._authority.cert_pem.bytes().decode(),
        }

    async def start(self) -> None:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        # Like a real one, it would choose HTTP/2 if a member offered that.
        context.set_alpn_protocols(["h2", "http/1.1"])
        self._authority.issue_cert(API_SERVER).configure_cert(context)
        await asyncio.start_server(self._serve, API_SERVER, 443, ssl=context)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().splitlines()
            method, path, _ = request.split()
            head = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
            status, answer = self._answer({**head, ":method": method, ":path": path})
            body = json.dumps(answer)
            writer.write(f"HTTP/1.1 {status} \r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
            await writer.drain()
        except ConnectionError, asyncio.IncompleteReadError:
            # A pod that has what it asked for may go without a word.
            pass
        finally:
            writer.close()

    def _answer(self, head: dict[str, str]) -> tuple[int, Object]:
        def refusal(code: int, why: str) -> tuple[int, Object]:
            return code, {"kind": "Status", "status": "Failure", "message": why, "code": code}

        if head.get("authorization") != f"Bearer {self.account['token']}":
            return refusal(401, "Unauthorized")
        match head[":method"], head[":path"].split("/"):
            case "GET", ["", "apis", "apps", "v1", "namespaces", "default", kind, name]:
                if not self._may(kind, name):
                    return refusal(403, f'{kind}.apps "{name}" is forbidden')
                return 200, {**only(self._objects(), "StatefulSet"), "status": {"replicas": self._pods()}}
        return refusal(403, f"{head[':method']} {head[':path']} is forbidden")

    def _may(self, kind: str, name: str) -> bool:
        """Whether the role says so that is bound to the pods' account."""
        objects = self._objects()
        roles = {found["metadata"]["name"]: found["rules"] for found in objects if found["kind"] == "Role"}
        account = only(objects, "StatefulSet")["spec"]["template"]["spec"]["serviceAccountName"]
        return any(
            "get" in rule["verbs"] and kind in rule["resources"] and name in rule["resourceNames"]
            for binding in objects
            if binding["kind"] == "RoleBinding" and account in [subject["name"] for subject in binding["subjects"]]
            for rule in roles[binding["roleRef"]["name"]]
        )
