"""Certificates for tests, made with openssl."""

import subprocess
from pathlib import Path


class Authority:
    """A certificate authority for one test."""

    def __init__(self, directory: Path, name: str, *, has_key_usage: bool = True) -> None:
        self._directory, self.certificate, self._key = directory, directory / f"{name}.pem", directory / f"{name}.key"
        usage = ["-addext", "keyUsage=critical,keyCertSign"] if has_key_usage else []  # required since Python 3.13
        run("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", "-days", "2", *usage,
            "-keyout", self._key, "-out", self.certificate)  # fmt: skip

    def sign(self, name: str, address: str) -> tuple[Path, Path]:
        key, request, certificate = (self._directory / f"{name}.{kind}" for kind in ("key", "csr", "crt"))
        extension = self._directory / f"{name}.ext"
        extension.write_text(f"subjectAltName={address}\n")
        run("req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", "-keyout", key, "-out", request)
        run("x509", "-req", "-in", request, "-CA", self.certificate, "-CAkey", self._key, "-CAcreateserial",
            "-days", "2", "-extfile", extension, "-out", certificate)  # fmt: skip
        return certificate, key


def run(*arguments: object) -> None:
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True, timeout=60)
