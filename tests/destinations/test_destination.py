"""BACKUP_TO and the settings that go with it."""

import base64
from pathlib import Path

import pytest

from rmqcluster.base.config import table
from rmqcluster.destinations import registry
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.registry import configured_destination
from rmqcluster.errors import ConfigurationError

HOST_KEY = base64.b64encode(b"\0\0\0\x0bssh-ed25519\0\0\0\x20" + bytes(32)).decode()
LOGINS = {
    "BACKUP_S3_KEY_ID": "hushed-id",
    "BACKUP_S3_SECRET": "hushed/secret",
    "BACKUP_SSH_KEY_FILE": "secrets/vault",
    "BACKUP_SSH_HOST_KEY": f"ssh-ed25519 {HOST_KEY}",
}
S3, SFTP = "s3://vault/shop", "sftp://me@vault/points"


def test_without_an_address_points_stay_local() -> None:
    assert configured_destination(LOGINS) is configured_destination({"BACKUP_TO": " "}) is None


def test_a_directory_is_taken_as_it_is() -> None:
    assert configured_destination({"BACKUP_TO": "/mnt/my points/"}) == DirectoryDestination(Path("/mnt/my points"))


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("s3://vault", "s3://vault"),
        (" S3://vault//shop/eu/ ", "s3://vault/shop/eu"),
        ("sftp://hushed@vault.example:22/srv/points/", "sftp://vault.example/srv/points"),
        ("sftp://hushed@[::1]:2222/~/points", "sftp://[::1]:2222/~/points"),
    ],
)
def test_a_destination_shows_its_address_and_no_login(address: str, shown: str) -> None:
    destination = configured_destination(LOGINS | {"BACKUP_TO": address})

    assert str(destination) == shown
    assert "hushed" not in repr(destination)


@pytest.mark.parametrize(
    "form", ["{}", "{} root@vault", "[vault]:2222 {}", "# vault:22 SSH-2.0\n|1|abc=|def= {}\n"], ids=repr
)
def test_a_host_key_may_be_any_line_that_has_it(form: str) -> None:
    settings = LOGINS | {"BACKUP_TO": SFTP, "BACKUP_SSH_HOST_KEY": form.format(f"ssh-ed25519 {HOST_KEY}")}

    assert configured_destination(settings).host_keys == (("ssh-ed25519", HOST_KEY),)


@pytest.mark.parametrize(
    ("address", "changes", "problem"),
    [
        ("points", {}, "absolute path"),
        ("me@vault:/points", {}, "sftp://USER@HOST"),
        ("https://hushed:hushed@s3.example/vault", {}, "s3://BUCKET"),
        ("s3://vault/shop?secret=hushed", {}, "s3://BUCKET"),
        ("s3://hushed:hushed/x@vault/shop", {}, "must not contain a login"),
        ("s3://minio:9000/vault", {}, "BACKUP_S3_ENDPOINT"),
        ("s3://vault/../shop", {}, "the prefix"),
        ("s3://vault/sh\u200bop", {}, "invisible"),
        (S3, {"BACKUP_S3_SECRET": ""}, "Set BACKUP_S3_SECRET"),
        (S3, {"BACKUP_S3_KEY_ID": "hushed id"}, "BACKUP_S3_KEY_ID has a character"),
        (S3, {"BACKUP_S3_CA": "ca.pem"}, "BACKUP_S3_CA must be"),
        (S3, {"BACKUP_S3_CA": "-----BEGIN CERTIFICATE----- AAAA -----END CERTIFICATE-----"}, "BACKUP_S3_CA must be"),
        (S3, {"BACKUP_S3_VIRTUAL_HOST": "path"}, "BACKUP_S3_VIRTUAL_HOST must be"),
        (S3, {"BACKUP_S3_VIRTUAL_HOST": "1", "BACKUP_S3_ENDPOINT": "http://127.0.0.1"}, "not an IP address"),
        ("s3://My_Vault", {"BACKUP_S3_VIRTUAL_HOST": "1"}, "without capitals"),
        (S3, {"BACKUP_S3_REGION": "EU (Frankfurt)"}, "BACKUP_S3_REGION"),
        (S3, {"BACKUP_S3_ENDPOINT": "minio:9000"}, "BACKUP_S3_ENDPOINT must be a URL"),
        (S3, {"BACKUP_S3_ENDPOINT": "http://minio:port"}, "BACKUP_S3_ENDPOINT must be a URL"),
        (S3, {"BACKUP_S3_ENDPOINT": "https://hushed:hushed@minio"}, "without a login"),
        ("sftp://me:hushed@vault/points", {}, "must not contain a password"),
        ("sftp://me:hushed/x@vault/points", {}, "must be sftp://"),
        ("sftp://vault/points", {}, "must be sftp://"),
        ("sftp://me@vault", {}, "must be sftp://"),
        ("sftp://me@vault:70000/points", {}, "must be sftp://"),
        (SFTP, {"BACKUP_SSH_KEY_FILE": "-----BEGIN OPENSSH PRIVATE KEY----- hushed"}, "must be the path"),
        (SFTP, {"BACKUP_SSH_HOST_KEY": ""}, "public key of vault, port 22"),
        (SFTP, {"BACKUP_SSH_HOST_KEY": "SHA256:abc"}, "public key of vault"),
        (SFTP, {"BACKUP_SSH_HOST_KEY": f"ssh-ed25519 {HOST_KEY[:-4]}"}, "public key of vault"),
    ],
)
def test_a_mistake_is_explained_without_the_login(address: str, changes: dict[str, str], problem: str) -> None:
    with pytest.raises(ConfigurationError, match=problem) as caught:
        configured_destination(LOGINS | {"BACKUP_TO": address} | changes)

    assert "hushed" not in str(caught.value)


def test_each_setting_of_backups_is_the_services_own_or_belongs_to_a_kind() -> None:
    """Otherwise `up` would not try the destination again when that setting changes."""
    own = {table.BACKUP, table.BACKUP_EVERY, table.BACKUP_LOCAL_LIMIT}

    assert set(table.BACKUP_SETTINGS) - own == set(registry.SETTINGS)
