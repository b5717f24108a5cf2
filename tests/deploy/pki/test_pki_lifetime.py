"""Generated certificates outlast a cluster that nobody attends to."""

import shutil
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from rmqcluster.deploy.pki import local, pem
from rmqcluster.deploy.pki.checks import check
from rmqcluster.deploy.pki.model import Leaf, PemFiles
from tests.support.short_lived import short_lived_certificates

pytestmark = pytest.mark.ci

MEMBER = Leaf("member", ("rabbitmq1",), is_client=True)
WITH_FORMER_HOST = Leaf("member", ("rabbitmq1", "former.example.org", "192.0.2.7"), is_client=True)


def issued(directory: Path, leaf: Leaf = MEMBER, *, renew: bool = False) -> PemFiles:
    return local.ensure(directory, [leaf], renew=renew)[leaf.name]


def is_accepted_after(years: int, files: PemFiles) -> bool:
    moment = int((datetime.now(UTC) + timedelta(days=365 * years)).timestamp())
    verify = ["openssl", "verify", "-x509_strict", "-attime", str(moment), "-CAfile", files.ca, files.cert]
    return subprocess.run(verify, capture_output=True, check=False).returncode == 0


def test_a_new_certificate_is_accepted_decades_later(tmp_path: Path) -> None:
    assert is_accepted_after(90, issued(tmp_path))


def test_it_begins_before_apples_limit_of_825_days_does(tmp_path: Path) -> None:
    [certificate] = pem.certificates(issued(tmp_path).cert)

    assert certificate.not_valid_before_utc < datetime(2019, 7, 1, tzinfo=UTC)


def test_short_lived_files_are_extended_once_and_keep_their_ca_and_names(tmp_path: Path) -> None:
    with short_lived_certificates():
        trust = check(issued(tmp_path / "tls", WITH_FORMER_HOST), MEMBER)
    old = shutil.copytree(tmp_path / "tls", tmp_path / "old")
    assert not is_accepted_after(3, PemFiles(old / "ca.pem", old / "member.pem", old / "member.pem"))

    new = issued(tmp_path / "tls")
    written = new.ca.read_bytes(), new.cert.read_bytes()

    assert is_accepted_after(90, new)
    assert check(PemFiles(old / "ca.pem", new.cert, new.key), WITH_FORMER_HOST).needs == trust.needs
    assert check(PemFiles(new.ca, old / "member.pem", old / "member.pem"), MEMBER).trusts == trust.trusts
    issued(tmp_path / "tls")
    assert (new.ca.read_bytes(), new.cert.read_bytes()) == written


@pytest.mark.parametrize("finished_files", [["ca.key"], ["ca.key", "ca.pem"]])
def test_an_interrupted_extension_is_finished(tmp_path: Path, finished_files: list[str]) -> None:
    with short_lived_certificates():
        issued(tmp_path / "tls")
    finished = shutil.copytree(tmp_path / "tls", tmp_path / "finished")
    issued(finished)
    for name in finished_files:
        shutil.copy(finished / name, tmp_path / "tls")

    assert is_accepted_after(90, issued(tmp_path / "tls"))


def test_only_a_rotation_drops_a_name(tmp_path: Path) -> None:
    issued(tmp_path, WITH_FORMER_HOST)
    issued(tmp_path, renew=True)

    assert local.names_of(tmp_path, "member") == {"rabbitmq1"}
