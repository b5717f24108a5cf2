"""Recognises keys, backups and other files with secrets, by name and by content. Archives are not opened."""

import base64
import os
import re
from enum import StrEnum
from pathlib import Path

from rmqcluster.base.config import files

HEAD_BYTES, TAIL_BYTES = files.MIB, 64 * 1024  # what is read of a large file
BACKUP_TRAILER = re.compile(rb"rmqcluster backup format ([0-9]{1,6}) sha256 ([0-9a-f]{64})\Z")


class Private(StrEnum):
    KEY = "private keys"
    BACKUP = "backups"
    SECRET = "secrets"  # noqa: S105


_COPY = r"(?:~|\.(?:bak|backup|old|orig))?"
_KEY_NAME = re.compile(rf"(?:.*\.(?:key|p8|p12|pfx|ppk|jks|keystore)|id_(?:rsa|dsa|ecdsa|ed25519)){_COPY}", re.DOTALL)
_SECRET_NAME = re.compile(
    rf"""(?: (?:.*[._-])?(?:secrets?|credentials)(?:\.\w+)?\.(?:toml|json|ya?ml|ini|cfg|conf|txt)
           | client_secret.*\.json | .*\.(?:env|secrets?|tfstate|tfvars|kdbx) | .*\.env\.(?:local|prod|production)
           | credentials | kubeconfig | htpasswd | _?netrc | pgpass(?:\.conf)? | pip\.conf
         ){_COPY}""",
    re.DOTALL | re.VERBOSE,
)
# A header counts only with key material after it. Between them: quotes, escaped line ends, and fields like Proc-Type.
_TEXT_KEY = re.compile(
    r"""BEGIN\ [A-Z0-9\ ]{0,30}PRIVATE\ KEY(?:\ BLOCK)?\ ?-{4}
        (?: \\[nr] | [^A-Za-z0-9] | b(?=["']) | [A-Z][A-Za-z-]{1,20}:\ [^\n\\]{0,100}(?=[\n\\]) ){1,200}
        [A-Za-z0-9][A-Za-z0-9+/\\]{39}""",
    re.VERBOSE,
)
_ENCODED_PEM = re.compile(r"LS0tLS1CRUdJTi[A-Za-z0-9+/]{114}")  # `-----BEGIN` in base64, as Kubernetes stores it
_OTHER_KEY = re.compile(
    rb"""\x30(?:[\x20-\x80]|\x81.|\x82..)\x02\x01(?:\x00[\x02\x30]|\x01[\x04\x30]|\x03\x30)  # DER: PKCS 1, 8, 12; SEC 1
       | \xfe\xed\xfe\xed | PuTTY-User-Key-File-""",
    re.DOTALL | re.VERBOSE,
)
_WEB_KEY = re.compile(r'"d"\s*:\s*"[\w-]{40}')
_PUBLIC = re.compile(r"-----BEGIN [A-Z ]*(?:PUBLIC KEY|CERTIFICATE)|\A(?:ssh|ecdsa)-\S+ AAAA")
_DUMP = re.compile(r"--\s+-- PostgreSQL database (cluster )?dump")
_COOKIE = re.compile(r"""^(?:export )?RABBITMQ_ERLANG_COOKIE=["']?[\w+/-]{16}""", re.MULTILINE)
_PASSWORD_IN_URL = re.compile(r"://[^\s/:@]*:(?!\$\{)[^\s/@]+@")


def kind(path: Path) -> Private | None:
    """Of a regular file; a link has its own name and its target's. Raises OSError."""
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
        file.seek(max(len(head), os.fstat(file.fileno()).st_size - TAIL_BYTES))
        content = head + file.read(TAIL_BYTES)
    text, names = files.decode(content), {path.name.lower(), path.resolve().name.lower()}
    if BACKUP_TRAILER.search(content[-200:]) or _is_dump(text, names):
        return Private.BACKUP
    if _OTHER_KEY.match(content) or _has_key(text):
        return Private.KEY
    if any(map(_KEY_NAME.fullmatch, names)) and ("PRIVATE KEY" in text or not _PUBLIC.search(text)):
        return Private.KEY
    if any(map(_SECRET_NAME.fullmatch, names)) or (path.suffix != ".py" and _has_passwords(path, text)):
        return Private.SECRET
    return None


def _has_key(text: str) -> bool:
    decoded = (base64.b64decode(start).decode("latin-1") for start in _ENCODED_PEM.findall(text))
    is_web_key = '"kty"' in text and _WEB_KEY.search(text)
    return bool(_TEXT_KEY.search(text) or is_web_key or any("PRIVATE KEY" in start for start in decoded))


def _is_dump(text: str, names: set[str]) -> bool:
    """Those of a PostgreSQL upgrade, and of an unpacked backup. The dump of an application's schema may be code."""
    header = _DUMP.match(text)
    return "postgres.tar" in names or bool(header and (header[1] or "tasks.sql" in names))


def _has_passwords(path: Path, text: str) -> bool:
    """A copy of a stack's `.env`, a broker's exported accounts, or requirements with the password of an index."""
    is_for_pip = path.suffix in (".txt", ".in") and re.search("requirements|constraints", path.parent.name + path.name)
    return bool(
        ("RABBITMQ_ERLANG_COOKIE=" in text and _COOKIE.search(text))
        or ('"password_hash"' in text and '"rabbit_password_hashing_' in text)
        or (is_for_pip and _PASSWORD_IN_URL.search(text))
    )
