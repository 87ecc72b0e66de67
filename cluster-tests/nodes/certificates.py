"""Certificate authorities for members and their clients."""

from pathlib import Path

from lab import run


class Authority:
    def __init__(self, directory: Path, name: str) -> None:
        self.directory = directory
        # Python rejects a CA without a key usage.
        self.certificate, self.key = self.create(name, f"/CN={name}", "-addext", "keyUsage=keyCertSign")

    def create(self, name: str, subject: str, *flags: str | Path) -> tuple[Path, Path]:
        certificate, key = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"]
        run("openssl", *request, "-subj", subject, "-keyout", key, "-out", certificate, *flags)
        return certificate, key

    def issue(self, name: str, *hosts: str) -> tuple[Path, Path]:
        """Writes NAME.crt and NAME.key. There is no common name, because the JSON gateway rejects clients that have one."""
        flags = ["-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth"]
        if hosts:
            flags += ["-addext", f"subjectAltName={','.join(hosts)}"]
        return self.create(name, f"/O={name}", "-CA", self.certificate, "-CAkey", self.key, *flags)
