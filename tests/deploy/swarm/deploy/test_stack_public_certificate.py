"""A public certificate through the command `up`, on the in-memory Swarm."""

import os
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from rmqcluster.deploy.pki import checks
from tests.deploy.swarm.deploy.tls_rig import BROKERS, operator  # noqa: F401
from tests.deploy.swarm.deploy.up_rig import swarm  # noqa: F401
from tests.support.public_ca import PublicCa

pytestmark = pytest.mark.ci

NAME = "mq.example.org"


@pytest.fixture
def stack(operator):  # noqa: F811
    operator.up(TLS="1", TLS_NAMES="old.example.org")
    return operator


@pytest.fixture
def public(stack):
    authority = PublicCa(Path("public"))
    authority.issue(NAME)
    return authority


def test_only_members_get_it_and_a_renewal_asks_nothing(stack, public):
    before = stack.descriptions()
    plan = stack.up(**public.variables)
    added = stack.descriptions()
    assert {name for name in before if before[name] != added[name]} == set(BROKERS)
    assert added["rabbitmq1"]["names"].items() > before["rabbitmq1"]["names"].items()
    assert "public certificate: added" in plan
    assert "tls_public" not in plan.lower()
    assert "will get" not in plan
    first_key = added["rabbitmq1"]["names"]["tls_public_key"]
    stack.swarm.known_secrets.add(first_key)  # as `docker stack deploy` does for a secret from a file
    assert "up to date" in stack.up()
    assert first_key in stack.swarm.known_secrets

    public.issue(NAME)
    stack.swarm.transient = [{"vhost": "/fog", "queue": "cache", "messages": 3}]
    code, plan, errors = stack.run("up")
    assert code == 0, errors
    assert "public certificate: replaced" in plan
    assert "/fog cache loses its transient messages" in plan
    renewed = stack.descriptions()
    assert all(renewed[name]["names"]["tls_public_key"] != added[name]["names"]["tls_public_key"] for name in BROKERS)
    assert first_key not in stack.swarm.known_secrets

    plan = stack.up(**dict.fromkeys(public.variables, ""))
    assert f"clients of {NAME} will no longer get a public certificate" in plan
    assert stack.descriptions() == before


def test_adding_it_is_no_renewal_and_asks_about_transient_messages(stack, public):
    stack.swarm.transient = [{"vhost": "/fog", "queue": "cache", "messages": 3}]

    assert "[discards messages]" in stack.up(**public.variables)


def test_the_plan_names_clients_that_have_to_trust_another_ca(stack, public):
    public.issue("*.example.org")
    assert "clients of old.example.org will get the public certificate" in stack.up(**public.variables)
    public.issue("*.example.org")
    assert "clients of" not in "".join(stack.run("up", "--plan")[1:])


def test_what_clients_would_refuse_is_not_deployed(stack, public):
    assert "Set TLS_PUBLIC_KEY" in stack.refused(TLS_PUBLIC_CERT=str(public.cert))
    assert "not its content" in stack.refused(TLS_PUBLIC_KEY=public.key.read_text())
    assert "does not belong" in stack.refused(TLS_PUBLIC_KEY="tls/fog/broker.pem")
    assert "this host's CAs refuses" in stack.refused(TLS_PUBLIC_KEY=str(public.key))
    stack.up(SSL_CERT_FILE=str(public.root))
    for name, options, words in (
        (NAME, {"with_chain": False}, "fullchain.pem"),
        (NAME, {"days": -1}, "expired at"),
        (NAME, {"usages": [ExtendedKeyUsageOID.CLIENT_AUTH]}, "lacks the extended key usage serverAuth"),
        ("rabbitmq1", {}, "no domain name"),
    ):
        public.issue(name, **options)
        assert words in stack.refused()


def test_its_expiry_holds_up_no_other_change(stack, public, monkeypatch):
    class Later(datetime):
        @classmethod
        def now(cls, zone):
            return datetime.now(zone) + timedelta(days=100)

    stack.up(**public.variables)
    monkeypatch.setattr(checks, "datetime", Later)
    assert "RMQCLUSTER_LOG" in stack.up(RMQCLUSTER_LOG="json")


def test_a_key_that_only_root_may_read_leads_to_the_hook(stack, public, monkeypatch):
    stack.up(**public.variables)
    real_open = os.open

    def open_as_another_user(path, *arguments, **options):
        if str(path).endswith(public.key.name):
            raise PermissionError
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(os, "open", open_as_another_user)
    code, _, errors = stack.run("up")
    assert code != 0
    assert "TLS_PUBLIC_KEY: this user may not read" in errors


def test_a_ca_for_notifications_is_rolled_out_to_the_members_alone(stack, public):
    before = stack.descriptions()
    stack.up(RMQCLUSTER_NOTIFY_CA=str(public.root))
    after = stack.descriptions()
    assert {name for name in before if before[name] != after[name]} == set(BROKERS)
    assert "up to date" in stack.up()
