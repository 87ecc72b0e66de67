"""Container images of one program each, so that the nodes need no registry."""

import hashlib
import io
import json
import re
import subprocess
import tarfile
from pathlib import Path

from lab import share


def add_bytes(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def layer_with(program: Path, links: list[str]) -> bytes:
    layer = io.BytesIO()
    libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    with tarfile.open(fileobj=layer, mode="w", dereference=True) as archive:
        for name, mode in ("etc", 0o755), ("tmp", 0o1777):
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            archive.addfile(entry)
        archive.add(program, f"usr/local/bin/{program.name}")
        # conda-forge's Go programs need the loader, although ldd calls them static.
        for library in sorted({"/lib64/ld-linux-x86-64.so.2", *re.findall(r"/\S+", libraries)}):
            archive.add(library)
        for name in links:
            entry = tarfile.TarInfo(f"usr/local/bin/{name}")
            entry.type, entry.linkname = tarfile.SYMTYPE, program.name
            archive.addfile(entry)
    return layer.getvalue()


def make_image(name: str, tags: list[str], program: Path, entrypoint: list[str], links: list[str]) -> None:
    """Writes /share/images/NAME.tar, in the format of `docker save`."""
    layer = layer_with(program, links)
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Env": ["PATH=/usr/local/bin"], "Entrypoint": entrypoint},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": tags, "Layers": ["layer.tar"]}]
    with tarfile.open(share() / "images" / f"{name}.tar", "w") as archive:
        add_bytes(archive, "manifest.json", json.dumps(manifest).encode())
        add_bytes(archive, "config.json", json.dumps(config).encode())
        add_bytes(archive, "layer.tar", layer)
