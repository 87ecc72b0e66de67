"""A client of the JSON gateway that never retries, and a steady load made with it."""

import base64
import collections
import http.client
import json
import ssl
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any

from lab import UNAVAILABLE, Failure, expect, say, wait_for


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass
class Gateway:
    password: str
    tls: ssl.SSLContext | None
    token: str = ""

    def post(self, host: str, path: str, body: object, token: str) -> tuple[int, Any]:
        """Each request has its own connection, so a Service spreads them over all pods."""
        connection = http.client.HTTPConnection(host, 2379, timeout=10)
        if self.tls:
            connection = http.client.HTTPSConnection(host, 2379, timeout=10, context=self.tls)
        with closing(connection):
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
            response = connection.getresponse()
            return response.status, json.load(response)

    def call(self, host: str, path: str, body: object) -> Any:
        status, answer = self.post(host, path, body, self.token) if self.token else (401, {})
        if status == 401:
            status, answer = self.post(host, "auth/authenticate", {"name": "root", "password": self.password}, "")
            if status == 200:
                self.token = answer["token"]
                status, answer = self.post(host, path, body, self.token)
        if status != 200:
            raise Failure(answer.get("message", answer))
        return answer

    def put(self, host: str, key: str) -> int:
        """Returns the revision of the write."""
        return int(self.call(host, "kv/put", {"key": encode(key), "value": encode("x")})["header"]["revision"])

    def keys(self, host: str) -> set[str]:
        answer = self.call(host, "kv/range", {"key": encode("\0"), "range_end": encode("\0"), "keys_only": True})
        return {base64.b64decode(pair["key"]).decode() for pair in answer.get("kvs", [])}


@dataclass
class Load:
    gateway: Gateway
    host: str
    prefix: str
    acknowledged: list[str] = field(default_factory=list)
    errors: collections.Counter[str] = field(default_factory=collections.Counter)
    longest_gap: float = 0
    stop: threading.Event = field(default_factory=threading.Event)

    def write(self) -> None:
        last = time.monotonic()
        while not self.stop.wait(0.2):
            key = f"{self.prefix}/{len(self.acknowledged) + self.errors.total()}"
            try:
                self.gateway.put(self.host, key)
            except UNAVAILABLE as error:
                self.errors[str(error)[:70]] += 1
                continue
            self.acknowledged.append(key)
            self.longest_gap, last = max(self.longest_gap, time.monotonic() - last), time.monotonic()

    def wait_for_a_write(self) -> None:
        before = len(self.acknowledged)

        def check() -> None:
            if len(self.acknowledged) == before:
                raise Failure(f"the errors are {dict(self.errors)}")

        wait_for("a write through the Service", check)


@contextmanager
def load(gateway: Gateway, host: str, step: str) -> Iterator[Load]:
    """Puts five keys a second during the step. Writes must work before and after it, and none that succeeded can be lost."""
    writer = Load(gateway, host, f"load/{time.time_ns()}")
    thread = threading.Thread(target=writer.write, daemon=True)
    thread.start()
    try:
        writer.wait_for_a_write()
        yield writer
        writer.wait_for_a_write()
    finally:
        writer.stop.set()
        thread.join()
    found = wait_for("a read through the Service", lambda: gateway.keys(host))
    expect(f"the acknowledged keys lost in `{step}`", [], [key for key in writer.acknowledged if key not in found])
    errors = f", errors {dict(writer.errors)}" if writer.errors else ""
    say(f"{step}: {len(writer.acknowledged)} puts, none lost, longest gap {writer.longest_gap:.1f} s{errors}")
