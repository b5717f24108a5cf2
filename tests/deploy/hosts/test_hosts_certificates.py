"""Which certificates the hosts get, and which are refused because the running members would not accept them."""

import shutil
from datetime import timedelta

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from rmqcluster.deploy.hosts import certificates, layout
from rmqcluster.deploy.pki import contents, issuing
from rmqcluster.deploy.pki.model import AuthorityStage
from rmqcluster.deploy.rollout import renewal
from rmqcluster.errors import ConfigurationError
from tests.deploy.hosts.mock_hosts import REDIS, THREE
from tests.support.public_ca import PublicCa
from tests.support.short_lived import short_lived_certificates

pytestmark = pytest.mark.ci

RESTARTS = [f"restart {name}" for name in THREE]
FULL_STOP = ["full-stop mq1 mq2 mq3"]
BOTH_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)


@pytest.fixture
def secured(fresh):
    fresh.set(TLS="both")
    fresh.roll_out()
    return fresh


def installed(site, name):
    return site.hosts["mq3"].path(layout.MEMBER_FILES[name].path).read_bytes()


def advance(site):
    site.change()
    return certificates.advance_authority(site.fleet)


def test_each_stage_of_a_new_ca_reaches_all_members_before_the_next(secured):
    old_certificate = installed(secured, layout.CERTIFICATE)

    for stage in AuthorityStage:
        assert advance(secured) is stage
        secured.deploy("mq1")
        assert advance(secured) is stage
        secured.roll_out()

    assert contents.is_trusted(installed(secured, layout.CERTIFICATE), installed(secured, layout.CA))
    assert not contents.is_trusted(old_certificate, installed(secured, layout.CA))


def test_files_from_before_a_rotation_are_refused(secured, tmp_path):
    shutil.copytree(secured.directory / "tls", tmp_path / "copy")
    secured.change(renew=True)
    secured.roll_out()
    shutil.copytree(tmp_path / "copy", secured.directory / "tls", dirs_exist_ok=True)

    assert "files that were replaced: the certificate of mq1" in secured.refusals()


def test_a_certificate_that_was_damaged_on_a_host_is_replaced(secured):
    secured.hosts["mq2"].write(layout.MEMBER_FILES[layout.CERTIFICATE].path, "damaged")

    assert secured.steps() == ["restart mq2"]


def test_the_operators_certificate_takes_three_changes_and_has_to_name_every_host(secured):
    company = PublicCa(secured.directory / "company")
    own = {"TLS_CERT": "company/fullchain.pem", "TLS_KEY": "company/privkey.pem"}
    secured.set(TLS_CA="company/root.pem", **own)
    company.issue("mq1", "mq2", usages=BOTH_USAGES)
    with pytest.raises(ConfigurationError, match="not valid for mq3"):
        secured.change()
    company.issue(*THREE, usages=BOTH_USAGES)
    with pytest.raises(ConfigurationError, match="Change the CA in three steps"):
        secured.change()

    (secured.directory / "both.pem").write_bytes(company.root.read_bytes() + installed(secured, layout.CA))
    for edit in ({"TLS_CA": "both.pem", "TLS_CERT": "", "TLS_KEY": ""}, own, {"TLS_CA": "company/root.pem"}):
        secured.set(**edit)
        assert secured.steps()[-3:] == RESTARTS
        secured.roll_out()

    assert installed(secured, layout.CA) == company.root.read_bytes()
    assert installed(secured, layout.CERTIFICATE) == company.cert.read_bytes() + company.key.read_bytes()


def test_a_public_certificate_is_verified_installed_and_removed(secured):
    public = PublicCa(secured.directory / "public")
    secured.set(**public.variables)
    public.issue("mq.example.org", with_chain=False)
    with pytest.raises(ConfigurationError, match="Give the file with the whole chain"):
        secured.change()
    public.issue("mq.example.org")

    secured.roll_out()

    assert installed(secured, layout.PUBLIC_CERTIFICATE) == public.cert.read_bytes() + public.key.read_bytes()
    secured.set(TLS_PUBLIC_CA="")  # it could no longer be verified, but the members have it
    assert secured.steps() == []
    secured.set(TLS_PUBLIC_CERT="", TLS_PUBLIC_KEY="")
    assert secured.steps() == RESTARTS
    [warning] = certificates.issue(secured.fleet, secured.fleet.project.tls).warnings
    assert warning == "clients of mq.example.org will no longer get a public certificate"


@pytest.mark.parametrize(
    ("mode", "life", "steps"),
    [("both", "LEAF_LIFE", RESTARTS), ("1", "LEAF_LIFE", FULL_STOP), ("both", "AUTHORITY_LIFE", FULL_STOP)],
)
def test_after_an_expiry_redis_is_renewed_first(fresh, monkeypatch, mode, life, steps):
    fresh.set(TLS=mode)
    with monkeypatch.context() as patch:
        patch.setattr(issuing, life, timedelta(hours=-1))
        fresh.deploy(REDIS, *THREE)

    assert fresh.steps() == [f"deploy {REDIS}", *steps]


def test_short_lived_certificates_are_replaced_one_member_at_a_time(fresh):
    fresh.set(TLS="1")
    with short_lived_certificates():
        fresh.roll_out()

    assert fresh.steps() == [f"deploy {REDIS}", *RESTARTS]
    assert "give them the new" in certificates.issue(fresh.fleet, fresh.fleet.project.tls).warnings[0]
    fresh.roll_out()

    assert fresh.steps() == []
    assert not any(contents.ends_too_soon(installed(fresh, name)) for name in (layout.CA, layout.CERTIFICATE))
    assert certificates.issue(fresh.fleet, fresh.fleet.project.tls).warnings == ()


def test_a_renewal_replaces_the_files_of_running_members(secured, monkeypatch):
    old = installed(secured, layout.CERTIFICATE)
    units = {name: host.units.get(layout.UNIT) for name, host in secured.hosts.items()}
    reloaded = []
    monkeypatch.setattr(renewal, "reload", lambda _platform, nodes, _say: reloaded.extend(nodes))
    secured.change(renew=True)
    assert secured.steps() == [f"deploy {REDIS} {renewal.NAME}"]

    secured.deploy(REDIS, renewal.NAME)

    assert installed(secured, layout.CERTIFICATE) != old
    assert reloaded == [f"rabbit@{name}" for name in THREE]
    assert units == {name: host.units.get(layout.UNIT) for name, host in secured.hosts.items()}
    assert secured.steps() == []


@pytest.mark.parametrize("name", ["mq.example.org", "192.0.2.7"])
def test_a_certificate_with_another_name_needs_restarts(secured, name):
    secured.set(TLS_NAMES=name)
    assert secured.steps() == RESTARTS


def test_a_certificate_that_lacks_the_name_for_streams_is_replaced(secured, monkeypatch):
    assert secured.steps() == []
    monkeypatch.setattr(certificates, "names_for_streams", lambda host: (f"short-{host}",))

    secured.roll_out()

    assert "short-mq3" in contents.dns_names(installed(secured, layout.CERTIFICATE))
