"""Runs the applications' processes, and waits for conditions."""

import http.client
import os
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

# Only a hang takes this long, even on a busy machine.
TIMEOUT_SECONDS = 120


class Machine:
    """One application's directory and processes. They stop when `cleanup` is closed."""

    def __init__(self, directory: Path, ip: str, cleanup: ExitStack) -> None:
        directory.mkdir()
        self.directory, self.ip, self.cleanup = directory, ip, cleanup
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        # Every application here also takes settings from the environment.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "LC_ALL": "C"}

    def attempt(self, *command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, env=self.environment, cwd=self.directory, capture_output=True, encoding="utf-8", check=False
        )

    def run(self, *command: str) -> str:
        done = self.attempt(*command)
        assert done.returncode == 0, f"{' '.join(command)}\n{done.stderr[-2000:]}"
        return done.stdout

    def spawn(self, name: str, *command: str) -> None:
        with (self.directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen(command, env=self.environment, cwd=self.directory, stdout=log, stderr=log)
        self.processes[name] = process
        self.cleanup.callback(stop, process)

    def check_running(self) -> None:
        for name, process in self.processes.items():
            assert process.poll() is None, f"{name} exited with status {process.returncode}"

    def wait_for(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            self.check_running()
            assert time.monotonic() < deadline, f"timed out waiting for {what}"
            time.sleep(0.2)

    def repeat(self, *command: str, transient: str = "") -> str:
        """Runs a command until it succeeds, because a busy machine can cause an election at any time.

        An error that doesn't match the pattern `transient` fails the test.
        """
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while (done := self.attempt(*command)).returncode != 0:
            assert re.search(transient, done.stderr), f"{' '.join(command)}\n{done.stderr[-2000:]}"
            assert time.monotonic() < deadline, f"{' '.join(command)} keeps failing\n{done.stderr[-2000:]}"
            time.sleep(0.2)
        return done.stdout

    def http_status(self, port: int, path: str) -> int | None:
        """The status of a GET request, or None if nothing listens on the port."""
        connection = http.client.HTTPConnection(self.ip, port, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            response.read()
            return response.status
        except ConnectionRefusedError:
            return None
        finally:
            connection.close()

    def last_log_lines(self) -> str:
        logs = [(name, (self.directory / f"{name}.log").read_text(errors="replace")) for name in self.processes]
        return "".join(f"\n  {name}.log: {line}" for name, text in logs for line in text.splitlines()[-3:])


def stop(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
