"""The members' certificate names the machine, because streams call their replicas by that name."""

import socket
from types import SimpleNamespace

import pytest

from rmqcluster.deploy.demo import tls
from rmqcluster.deploy.pki import local
from rmqcluster.deploy.pki.model import names_for_streams


@pytest.mark.parametrize(
    ("host", "names"),
    [("mq1", ("mq1",)), ("MQ1.example.org", ("mq1",)), ("192.0.2.7", ()), ("(none)", ()), ("", ())],
)
def test_streams_need_the_first_label_of_a_name(host, names):
    assert names_for_streams(host) == names


def test_the_demos_certificate_names_this_machine(tmp_path):
    tls.certificates(tmp_path)
    assert local.names_of(tmp_path, "member") == {"localhost", "127.0.0.1", *names_for_streams(socket.gethostname())}


def test_only_a_certificate_that_lacks_the_machines_name_is_renewed(tmp_path, monkeypatch):
    demo = SimpleNamespace(tls_file=lambda name: tmp_path / f"{name}.pem")
    assert not tls.needs_renewal(demo)
    tls.certificates(tmp_path)
    assert not tls.needs_renewal(demo)

    monkeypatch.setattr(tls, "_OF_MACHINE", ("renamed",))
    assert tls.needs_renewal(demo)
