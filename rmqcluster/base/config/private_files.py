"""Recognises private keys, backups and other files with secrets, by their names and their content.

Callers use it to keep such files out of an application's image, and out of version control. Archives are not opened.
"""

import base64
import os
import re
from enum import StrEnum
from pathlib import Path

from rmqcluster.base.config import files

# Only the beginning and the end of a large file are read.
HEAD_BYTES = files.MIB
TAIL_BYTES = 64 * 1024
BACKUP_TRAILER = re.compile(rb"rmqcluster backup format ([0-9]{1,6}) sha256 ([0-9a-f]{64})\Z")


class Private(StrEnum):
    """The kinds of private file. The values are worded for messages."""

    KEY = "private keys"
    BACKUP = "backups"
    SECRET = "secrets"  # noqa: S105


_COPY = r"(?:~|\.(?:bak|backup|old|orig))?"  # the suffix of a backup copy
_KEY_NAME = re.compile(rf"(?:.*\.(?:key|p8|p12|pfx|ppk|jks|keystore)|id_(?:rsa|dsa|ecdsa|ed25519)){_COPY}", re.DOTALL)
_SECRET_NAME = re.compile(
    rf"""(?: (?:.*[._-])?(?:secrets?|credentials)(?:\.\w+)?\.(?:toml|json|ya?ml|ini|cfg|conf|txt)
           | client_secret.*\.json | .*\.(?:env|secrets?|tfstate|tfvars|kdbx) | .*\.env\.(?:local|prod|production)
           | credentials | kubeconfig | htpasswd | _?netrc | pgpass(?:\.conf)? | pip\.conf
         ){_COPY}""",
    re.DOTALL | re.VERBOSE,
)
# A PEM header counts only if key material follows it. Quotes, escaped line ends and fields like Proc-Type may
# come between the two.
_TEXT_KEY = re.compile(
    r"""BEGIN\ [A-Z0-9\ ]{0,30}PRIVATE\ KEY(?:\ BLOCK)?\ ?-{4}
        (?: \\[nr] | [^A-Za-z0-9] | b(?=["']) | [A-Z][A-Za-z-]{1,20}:\ [^\n\\]{0,100}(?=[\n\\]) ){1,200}
        [A-Za-z0-9][A-Za-z0-9+/\\]{39}""",
    re.VERBOSE,
)
_ENCODED_PEM = re.compile(r"LS0tLS1CRUdJTi[A-Za-z0-9+/]{114}")  # `-----BEGIN` in base64, as Kubernetes stores it
# The first bytes of a key in DER, of a Java keystore, or of a PuTTY key.
_OTHER_KEY = re.compile(
    rb"""\x30(?:[\x20-\x80]|\x81.|\x82..)\x02\x01(?:\x00[\x02\x30]|\x01[\x04\x30]|\x03\x30)  # DER: PKCS 1, 8, 12; SEC 1
       | \xfe\xed\xfe\xed | PuTTY-User-Key-File-""",
    re.DOTALL | re.VERBOSE,
)
_WEB_KEY = re.compile(r'"d"\s*:\s*"[\w-]{40}')  # the private part of a JSON Web Key
_PUBLIC = re.compile(r"-----BEGIN [A-Z ]*(?:PUBLIC KEY|CERTIFICATE)|\A(?:ssh|ecdsa)-\S+ AAAA")
_DUMP = re.compile(r"--\s+-- PostgreSQL database (cluster )?dump")
_COOKIE = re.compile(r"""^(?:export )?RABBITMQ_ERLANG_COOKIE=["']?[\w+/-]{16}""", re.MULTILINE)
# A password, or a token in place of the user. One that is only the name of a variable does not count.
_LOGIN_IN_URL = re.compile(r"://[^\s/:@]*:(?!\$\{)[^\s/@]+@|https?://[^\s/:@$]+:?@")
_OF_INSTALLERS = re.compile(r"(pyproject|uv|pdm|pylock.*)\.toml|(uv|poetry|pdm)\.lock|Pipfile(\.lock)?|setup\.cfg")


def kind(path: Path) -> Private | None:
    """Return what kind of private file a regular file is, or None if it seems harmless. Raises OSError.

    For a symbolic link, both its own name and its target's count.
    """
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
        file.seek(max(len(head), os.fstat(file.fileno()).st_size - TAIL_BYTES))
        content = head + file.read(TAIL_BYTES)
    text = files.searchable(content)
    names = {path.name.lower(), path.resolve().name.lower()}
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
    """Tell whether a text contains a private key: in PEM, in base64-encoded PEM, or as a JSON Web Key."""
    decoded = (base64.b64decode(start).decode("latin-1") for start in _ENCODED_PEM.findall(text))
    is_web_key = '"kty"' in text and _WEB_KEY.search(text)
    return bool(_TEXT_KEY.search(text) or is_web_key or any("PRIVATE KEY" in start for start in decoded))


def _is_dump(text: str, names: set[str]) -> bool:
    """Tell whether a file is a database dump from a PostgreSQL upgrade, or from an unpacked backup of ours.

    Other dumps do not count, because the dump of an application's schema may be part of its code.
    """
    header = _DUMP.match(text)
    return "postgres.tar" in names or bool(header and (header[1] or "tasks.sql" in names))


def _has_passwords(path: Path, text: str) -> bool:
    """Tell whether a file has passwords in one of the forms that we know.

    Those are a copy of a stack's `.env`, a broker's exported accounts, and an installer's file in which a URL has a
    login.
    """
    is_for_pip = path.suffix in (".txt", ".in") and re.search("requirements|constraints", path.parent.name + path.name)
    return bool(
        ("RABBITMQ_ERLANG_COOKIE=" in text and _COOKIE.search(text))
        or ('"password_hash"' in text and '"rabbit_password_hashing_' in text)
        or ((is_for_pip or _OF_INSTALLERS.fullmatch(path.name)) and _LOGIN_IN_URL.search(text))
    )
