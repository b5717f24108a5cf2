"""The key files, and encryption with their keys."""

import errno
import io
import os
from pathlib import Path

import pytest

from rmqcluster.base.config import private_files
from rmqcluster.deploy.backups.keys import (
    AGE_HEADER,
    KEY_FILE,
    POINTS_KEY_FILE,
    BackupKey,
    BackupKeys,
    Undecryptable,
    encrypt_to,
    ensure_keys,
    find_keys,
    parse_keys,
    read_keys,
)
from rmqcluster.errors import ConfigurationError

KEYS = BackupKeys.generate()
POINTS, DIRECTORY = KEYS.points.identity.value, KEYS.directory.identity.value
DATA = os.urandom(200_000)


def test_keys_are_created_once_and_still_seal_without_the_operators_file(tmp_path: Path) -> None:
    assert find_keys(tmp_path) is None
    keys, is_new = ensure_keys(tmp_path)

    assert is_new
    assert {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()} == {
        KEY_FILE: 0o600,
        POINTS_KEY_FILE: 0o600,
    }
    assert {private_files.kind(path) for path in tmp_path.iterdir()} == {private_files.Private.KEY}
    assert ensure_keys(tmp_path) == (keys, False)

    (tmp_path / KEY_FILE).unlink()
    remaining, is_new = ensure_keys(tmp_path)
    assert (remaining.points, remaining.directory, is_new) == (keys.points, None, False)
    sealed = encrypt_to(remaining.directory_recipient, b"the CA's key")
    assert keys.directory.decrypt(sealed) == b"the CA's key"
    with pytest.raises(Undecryptable):
        remaining.points.decrypt(sealed)


def test_the_files_of_two_clusters_are_refused(tmp_path: Path) -> None:
    ensure_keys(tmp_path)
    (tmp_path / KEY_FILE).write_text(KEYS.as_text())

    with pytest.raises(ConfigurationError, match="different keys"):
        ensure_keys(tmp_path)


def test_a_key_is_never_shown() -> None:
    assert "AGE-SECRET" not in f"{KEYS} {KEYS!r} {KEYS.points.identity}"
    assert KEYS.points.recipient not in KEYS.as_text()


@pytest.mark.parametrize(
    "content",
    [
        KEYS.as_text().replace("\n", "\r\n").encode("utf-8-sig"),
        KEYS.as_text().replace("\n", " \n\n  ").encode(),
        f"{POINTS}\n{DIRECTORY.lower()}".encode(),
        f"{POINTS} {DIRECTORY}".encode(),
        KEYS.as_text().replace("\n", " ").encode(),
    ],
    ids=["windows", "indented", "typed", "one line", "from a password field"],
)
def test_a_copy_of_the_file_is_read_as_people_keep_it(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "copy").write_bytes(content)

    assert read_keys(tmp_path / "copy") == KEYS


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "0 keys"),
        (KEYS.as_text().replace(POINTS, POINTS[:-1]), "line 2 is damaged"),
        (KEYS.as_text().replace(POINTS, POINTS[3:]), "line 2 is damaged"),
        (KEYS.as_text()[:-5], "line 5 is damaged"),
        (KEYS.as_text().replace(POINTS, ""), "first key is missing"),
        (KEYS.as_text().replace(POINTS, "") + POINTS, "exchanged"),
        (KEYS.as_text() + BackupKeys.generate().as_text(), "4 keys"),
    ],
    ids=["empty", "cut", "cut in front", "recipient", "missing", "exchanged", "two files"],
)
def test_a_damaged_file_is_explained_without_its_content(text: str, problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem) as caught:
        parse_keys(text, "copy")

    assert POINTS[20:40] not in str(caught.value)


def test_a_file_is_encrypted_and_decrypted_as_a_stream() -> None:
    encrypted, decrypted = io.BytesIO(), io.BytesIO()

    KEYS.points.encrypt_file(io.BytesIO(DATA), encrypted)
    KEYS.points.decrypt_file(io.BytesIO(encrypted.getvalue()), decrypted)

    assert encrypted.getvalue().startswith(AGE_HEADER)
    assert decrypted.getvalue() == DATA


def test_a_damaged_or_foreign_file_is_refused() -> None:
    whole = KEYS.points.encrypt(DATA)
    at_a_chunks_end = whole[: -(len(DATA) % 2**16 + 16)]

    for data in (b"", whole[:50], whole[:-1], at_a_chunks_end, whole + b"x", BackupKey.generate().encrypt(DATA)):
        with pytest.raises(Undecryptable):
            KEYS.points.decrypt_file(io.BytesIO(data), io.BytesIO())
        with pytest.raises(Undecryptable):
            KEYS.points.decrypt(data)


@pytest.mark.parametrize("size", [10, len(DATA)])
def test_a_full_disk_is_reported_as_that(size: int) -> None:
    class Full(io.BytesIO):
        def write(self, data: bytes) -> int:
            raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(OSError, match="No space"):
        KEYS.points.encrypt_file(io.BytesIO(DATA[:size]), Full())
    with pytest.raises(OSError, match="No space"):
        KEYS.points.decrypt_file(io.BytesIO(KEYS.points.encrypt(DATA[:size])), Full())
