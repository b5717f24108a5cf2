"""Which files count as keys, backups and secrets."""

import base64
import json
import os
import subprocess
from datetime import UTC, datetime

import pytest

from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.storing.files import archive
from rmqcluster.backups.storing.files.replacing import replacing
from rmqcluster.base.config import private_files
from rmqcluster.base.config.private_files import Private, kind


def openssl(words, given=b""):
    return subprocess.run(["openssl", *words.split()], input=given, capture_output=True, check=True).stdout


@pytest.fixture(scope="module")
def key():
    return openssl("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256")


def kind_of(place, name, content):
    (place / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return kind(place / name)


@pytest.mark.parametrize(
    "words",
    [
        *("pkey", "ec", "ec -outform DER", "pkcs8 -topk8 -nocrypt -outform DER", "genpkey -algorithm ED25519"),
        *("pkey -aes128 -passout pass:word", "ec -aes128 -passout pass:word", "pkcs12 -export -nocerts -passout pass:"),
    ],
)
def test_a_key_in_each_format(tmp_path, key, words):
    assert kind_of(tmp_path, "data", openssl(words, key)) is Private.KEY


@pytest.mark.parametrize("first", ["5", "a", "+", "/"])
def test_an_encrypted_key_begins_with_any_character(tmp_path, first):
    fields = f"Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,{'A3' * 16}"
    text = f"-----BEGIN EC PRIVATE KEY-----\n{fields}\n\n{first}{'8k' * 31}x\n"

    assert kind_of(tmp_path, "data", text) is Private.KEY


@pytest.mark.parametrize(
    "stored",
    [
        lambda pem: pem.replace("\n", "\r\n").encode("utf-16"),
        lambda pem: json.dumps({"type": "service_account", "private_key": pem}),
        lambda pem: "key: |\n" + "".join(f"    {line}\n" for line in pem.splitlines()),
        lambda pem: "KEY = (\n" + "".join(f'    b"{line}\\n"\n' for line in pem.splitlines()) + ")",
        lambda pem: f"client-key-data: {base64.b64encode(pem.encode()).decode()}",
        lambda pem: "x" * 3 * private_files.HEAD_BYTES + pem,
        lambda pem: json.dumps({"kty": "EC", "d": "a" * 43}),
    ],
)
def test_a_key_inside_another_file(tmp_path, key, stored):
    assert kind_of(tmp_path, "data", stored(key.decode())) is Private.KEY


def test_what_is_public_or_only_speaks_of_keys_is_not_private(tmp_path, key):
    (tmp_path / "own").write_bytes(key)
    certificate = openssl(f"req -x509 -subj /CN=shop -key {tmp_path / 'own'}")
    header = "-----BEGIN PRIVATE KEY-----"
    public = {
        "ca.pem": certificate,
        "ca.der": openssl("x509 -outform DER", certificate),
        "jwt.key": openssl("pkey -pubout", key),
        "parse.py": f'HEADER = "{header}"\nFOOTER = "-----END PRIVATE KEY-----"\nSHA = "{"a" * 64}"\n',
        "README.md": f"{header}\nMIIE...\n-----END PRIVATE KEY-----\n",
        "headers": f"{header} A: b\n" * 2000,
        "secrets.py": "import os",
        "schema.sql": "--\n-- PostgreSQL database dump\n--\n",
        "requirements.txt": "--index-url https://me:${TOKEN}@index.example/simple",
        "empty": "",
    }
    assert [name for name, content in public.items() if kind_of(tmp_path, name, content)] == []


@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        *((name, "x", Private.KEY) for name in ("server.key", "SERVER.KEY.bak", "id_rsa", "a\n.pfx")),
        *((name, "x", Private.SECRET) for name in ("secrets.toml", "prod-secrets.yaml", "credentials", "a.env~")),
        ("prod", f"TASKS=1\nRABBITMQ_ERLANG_COOKIE={'c' * 32}\n", Private.SECRET),
        (
            "export.json",
            '{"password_hash": "x", "hashing_algorithm": "rabbit_password_hashing_sha256"}',
            Private.SECRET,
        ),
        ("requirements-base.txt", "--index-url https://me:word@index.example/simple", Private.SECRET),
        ("all", "--\n-- PostgreSQL database cluster dump\n--\n", Private.BACKUP),
        ("tasks.sql", "--\n-- PostgreSQL database dump\n--\n", Private.BACKUP),
        ("postgres.tar", "x", Private.BACKUP),
    ],
)
def test_well_known_files(tmp_path, name, content, expected):
    assert kind_of(tmp_path, name, content) is expected


@pytest.mark.parametrize("size", [0, 2 * private_files.HEAD_BYTES])
def test_a_backup_under_any_name(tmp_path, size):
    manifest = Manifest(datetime.now(UTC), "id", "0.5.0", "4.2.5", None)
    with replacing(tmp_path / "monday") as file:
        archive.write(file, manifest, Inventory({}, {}), lambda sink: sink(os.urandom(size)))

    assert kind(tmp_path / "monday") is Private.BACKUP
