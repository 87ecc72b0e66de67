"""The runtime: what an image says, started in a root folder of its own, as the user that the pod names."""

import asyncio
import contextlib
import dataclasses
import json
import os
import pathlib
import shutil
import signal
import subprocess
from collections.abc import Mapping, Sequence
from typing import IO

from rendered import Object

PROGRAM = "usr/local/bin/quorate"


def mount(*words: str | pathlib.Path) -> None:
    subprocess.run(["mount", *words], check=True)


@dataclasses.dataclass(frozen=True)
class Image:
    """What `scripts/release` packs, around a program that may need this machine's libraries."""

    root: pathlib.Path
    program: pathlib.Path
    variables: Mapping[str, str]
    command: Sequence[str]
    folder: str

    @classmethod
    def unpack(cls, hollow: pathlib.Path, program: pathlib.Path, root: pathlib.Path) -> Image:
        """`hollow` has the image's files and settings, and an empty program."""
        shutil.copytree(hollow / "root", root, symlinks=True)
        for folder in ("proc", "dev", "usr/lib"):
            (root / folder).mkdir(parents=True)
        mount("--rbind", "/dev", root / "dev")
        mount("--bind", "-o", "ro", "/usr/lib", root / "usr/lib")
        for name in ("lib", "lib64"):
            machines = pathlib.Path("/", name)
            if machines.is_symlink():
                (root / name).symlink_to(machines.readlink())
            elif machines.is_dir():
                (root / name).mkdir()
                mount("--bind", "-o", "ro", machines, root / name)
        if pathlib.Path("/usr/lib64").is_dir():
            (root / "usr/lib64").mkdir()
            mount("--bind", "-o", "ro", "/usr/lib64", root / "usr/lib64")
        config = json.loads((hollow / "config").read_text())["config"]
        variables = dict(variable.split("=", 1) for variable in config["Env"])
        return cls(root, program, variables, config["Cmd"], config["WorkingDir"])


class Root:
    """The root folder of a pod's containers: the image, which nobody writes to, and the volumes."""

    def __init__(self, image: Image, folder: pathlib.Path, volumes: Mapping[str, tuple[pathlib.Path, bool]]) -> None:
        """`volumes`: by path, where they are and whether they are read-only."""
        self.folder = folder
        folder.mkdir(parents=True)
        for path in volumes:
            # As every runtime does where the image has no such folder.
            (image.root / path.lstrip("/")).mkdir(parents=True, exist_ok=True)
        mount("--rbind", image.root, folder)
        mount("--bind", image.program, folder / PROGRAM)
        mount("-o", "remount,bind,ro", folder)
        for path, (volume, is_read_only) in sorted(volumes.items()):
            mount("--bind", *(["-o", "ro"] if is_read_only else []), volume, folder / path.lstrip("/"))

    def remove(self) -> None:
        subprocess.run(["umount", "--lazy", self.folder], check=True)
        self.folder.rmdir()


def words_before(pod: str, root: Root, folder: str, security: Object) -> list[str]:
    """What a command line begins with that is to run in a pod."""
    tools = {name: shutil.which(name) or name for name in ("nsenter", "unshare")}
    return [
        tools["nsenter"],
        f"--net=/run/netns/{pod}",
        tools["unshare"],
        "--user",
        f"--map-user={security['runAsUser']}",
        f"--map-group={security['runAsGroup']}",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount",
        "--mount-proc",
        f"--root={root.folder}",
        f"--wd={folder}",
        "--",
    ]


class Container:
    """A process that is the first one of its own, as in every container: signals that it does not handle pass it by."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    @classmethod
    async def start(cls, words: Sequence[str], variables: Mapping[str, str], log: IO[bytes]) -> Container:
        process = await asyncio.create_subprocess_exec(
            *words, env=variables, stdin=asyncio.subprocess.DEVNULL, stdout=log, stderr=log
        )
        return cls(process)

    def signal(self, number: signal.Signals) -> None:
        """To the container's own process, not to who started it."""
        parent = self._process.pid
        try:
            children = pathlib.Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
        except FileNotFoundError:
            return
        for child in children:
            # Between the two lines it may have ended.
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(child), number)

    async def wait(self) -> int:
        return await self._process.wait()

    async def stop(self, grace_seconds: float) -> bool:
        """Whether it ended by itself in time."""
        self.signal(signal.SIGTERM)
        try:
            await asyncio.wait_for(self.wait(), grace_seconds)
        except TimeoutError:
            self.signal(signal.SIGKILL)
            await self.wait()
            return False
        return True
