"""The nodes of lab.sh, and how a scenario runs commands, waits and fails."""

import http.client
import os
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
SWITCH = "10.77.0.1"
# Seconds until a command or a wait counts as stuck. The slowest one takes about 100 on an idle machine.
PATIENCE = 600
STARTED = time.monotonic()

current = threading.local()


class Failure(Exception):
    pass


# What a request to a server can end with while that server is starting or stopping.
UNAVAILABLE = (Failure, OSError, http.client.HTTPException)


def work() -> Path:
    return Path(os.environ["LAB_WORK"])


def share() -> Path:
    """The directory that every node sees as /share."""
    return work() / "share"


def scenario() -> str:
    """The name of the scenario that this thread runs."""
    return getattr(current, "scenario", "setup")


def record(text: str) -> None:
    with (work() / "logs" / f"{scenario()}.log").open("a") as log:
        log.write(f"[{time.strftime('%T')}] {text.rstrip()}\n")


def say(text: str) -> None:
    record(text)
    print(f"{time.monotonic() - STARTED:5.0f} s  {scenario()}: {text}\n", end="", flush=True)


def expect(what: str, expected: object, found: object) -> None:
    if found != expected:
        raise Failure(f"{what}: expected {expected!r}, found {found!r}")


def expect_in(what: str, expected: str, text: str) -> None:
    if expected not in text:
        raise Failure(f"{what} lacks {expected!r}:\n{text[-2000:]}")


def wait_for[T](what: str, check: Callable[[], T]) -> T:
    """Repeats the check until it raises no error, and returns its result."""
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return check()
        except UNAVAILABLE as error:
            if time.monotonic() > deadline:
                raise Failure(f"waited {PATIENCE} s for {what}: {error}") from None
        time.sleep(1)


def in_parallel[T](action: Callable[[T], object], items: Iterable[T]) -> None:
    name = scenario()
    with ThreadPoolExecutor(initializer=lambda: setattr(current, "scenario", name)) as pool:
        list(pool.map(action, items))


def execute(command: list[str], shown: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    record(f"$ {shown}")
    try:
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, errors="replace", timeout=PATIENCE, check=False
        )
    except subprocess.TimeoutExpired as error:
        record((error.stdout or b"").decode(errors="replace") + (error.stderr or b"").decode(errors="replace"))
        raise Failure(f"`{shown}` did not end in {PATIENCE} s") from None
    if done.stdout or done.stderr:
        record(done.stdout + done.stderr)
    return done


def output_of(done: subprocess.CompletedProcess[str], shown: str) -> str:
    if done.returncode != 0:
        raise Failure(f"`{shown}` exited with {done.returncode}:\n{(done.stdout + done.stderr)[-2000:]}")
    return done.stdout


def run(*command: str | Path) -> str:
    """Runs a program beside the nodes, and returns its output."""
    words = [str(word) for word in command]
    return output_of(execute(words, shlex.join(words)), shlex.join(words))


def from_manual(page: str, text: str) -> str:
    """Returns the text, after checking that the manual still has it."""
    manual = (HERE.parents[1] / "docs" / page).read_text().replace("\\\n", " ")
    if " ".join(text.split()) not in " ".join(manual.split()):
        raise Failure(f"docs/{page} no longer says `{text}`")
    return text


@dataclass(frozen=True)
class Node:
    number: int

    @property
    def name(self) -> str:
        return f"n{self.number}"

    @property
    def address(self) -> str:
        return f"10.77.0.1{self.number}"

    def file(self, path: str) -> Path:
        """A file on the node's disk."""
        return work() / "nodes" / self.name / "root" / path.lstrip("/")

    def power_on(self) -> None:
        run(HERE / "lab.sh", "up", str(self.number))

    def power_off(self) -> None:
        run(HERE / "lab.sh", "off", str(self.number))

    def attempt(self, script: str, stdin: str = "", prelude: str = "") -> subprocess.CompletedProcess[str]:
        command = [str(HERE / "lab.sh"), "on", str(self.number), "bash", "-eo", "pipefail", "-c", f"{prelude}\n{script}"]
        return execute(command, f"{self.name}: {script}", stdin)

    def run(self, script: str, stdin: str = "", prelude: str = "") -> str:
        """Runs shell commands as root, and returns their output."""
        return output_of(self.attempt(script, stdin, prelude), script)


N1, N2, N3 = NODES = Node(1), Node(2), Node(3)
