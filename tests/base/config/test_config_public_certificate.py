"""Which clients get the public certificate, and which files a member starts with."""

import re
from dataclasses import replace

import pytest

from rmqcluster.base.config.public_certificate import name_pattern, served_names
from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.errors import ConfigurationError
from rmqcluster.supervisor.agent.watches import CertificateWatch
from tests.support.public_ca import PublicCa

OWN_HOST = "mq1.example.org"


@pytest.fixture
def public(tmp_path):
    return PublicCa(tmp_path)


@pytest.fixture
def tls(public):
    return TlsSettings(TlsMode.ONLY, public_cert=public.cert, public_key=public.key)


def test_no_name_that_the_cluster_uses_gets_it(public, tls):
    public.issue("*.Example.org", "shop.example", "rabbitmq", OWN_HOST, '"), halt(), (".example')
    names = served_names(tls, OWN_HOST)
    asked = ("mq.example.org", "SHOP.example", "shop-example", "shop.example.net", "a.b.example.org", "example.org")
    asked += (OWN_HOST, OWN_HOST.upper(), "rabbitmq", "")

    assert names == ("*.example.org", "shop.example")
    assert [name for name in asked if re.match(name_pattern(names, OWN_HOST), name)] == list(asked[:2])


def test_a_member_starts_with_one_that_has_expired_and_says_so(public, tls):
    watch = CertificateWatch(tls)
    for days, announced in ((-3, 0), (45, 45)):
        public.issue("mq.example.org", days=days)
        watch.step()
        assert (served_names(tls, OWN_HOST), watch.state.public_certificate_days) == (("mq.example.org",), announced)


def test_files_that_cannot_be_served_are_refused(public, tls):
    public.issue(OWN_HOST)
    for wrong, words in (
        (tls, "RMQCLUSTER_TLS_PUBLIC_CERT: no client would get"),
        (replace(tls, public_cert=public.key), "RMQCLUSTER_TLS_PUBLIC_CERT: .* holds no certificate"),
        (replace(tls, public_cert=public.root), "RMQCLUSTER_TLS_PUBLIC_KEY: .* belongs to another certificate"),
        (replace(tls, public_key=public.key.with_name("absent")), "RMQCLUSTER_TLS_PUBLIC_KEY: .*absent"),
    ):
        with pytest.raises(ConfigurationError, match=words):
            served_names(wrong, OWN_HOST)
