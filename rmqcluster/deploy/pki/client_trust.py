"""Writes the file with which an application trusts the cluster's CA as well as the public ones.

SSL_CERT_FILE replaces the CAs that a program trusts. If it named the cluster's CA alone, HTTPS would fail there.
"""

import ssl
from pathlib import Path

from rmqcluster.base.atomic import write_file

FILE = "ca-and-public.pem"
# Where Debian, Red Hat, openSUSE, and Alpine or macOS keep the CAs that they trust.
SYSTEM_FILES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)


def write(ca: Path, directory: Path) -> Path:
    """Bring the file in `directory` up to date with `ca` and this host's CAs, and return its path. Raises OSError.

    This shell's SSL_CERT_FILE is not read: it may name an earlier version, with a CA that has been replaced since.
    """
    candidates = map(Path, (*SYSTEM_FILES, ssl.get_default_verify_paths().openssl_cafile))
    public = next((file.read_bytes() for file in candidates if file.is_file()), b"")
    content = ca.read_bytes() + b"\n" + public
    path = directory / FILE
    if not path.exists() or path.read_bytes() != content:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_file(path, content, 0o644)
    return path
