"""Which services get another certificate when a host joins, or when their own is short-lived."""

from pathlib import Path

import pytest

from rmqcluster.deploy.pki import local
from rmqcluster.deploy.swarm.compose.stack_file import sources
from rmqcluster.deploy.swarm.deploy import tls
from tests.deploy.swarm.deploy.tls_rig import BROKERS, Operator, here, operator  # noqa: F401
from tests.deploy.swarm.deploy.up_rig import swarm  # noqa: F401
from tests.deploy.swarm.stack_fakes import node
from tests.deploy.swarm.stack_places import assert_docker_takes
from tests.support.short_lived import short_lived_certificates

pytestmark = pytest.mark.ci

LOCAL = Path("tls/fog")
LATER = node("Later", address="10.0.0.4")
ON_FIRST_HOST = {f"{name.upper()}_PLACEMENT": "node.hostname == manager1" for name in (*BROKERS, "postgres")}
SETTINGS = {"SINGLE_HOST": "", "TLS": "1", "PUBLISH": "1", "PROXY": "1", **ON_FIRST_HOST}


@pytest.fixture
def grown(operator: Operator) -> Operator:  # noqa: F811
    operator.up(**SETTINGS)
    operator.swarm.hosts += (LATER,)
    return operator


def certificate_files(grown: Operator, **variables: str) -> dict[str, bytes]:
    """Return the content of the certificate that each member and Redis would get."""
    stack = tls.settled(here(**SETTINGS | variables), grown.swarm).render()
    assert_docker_takes(stack, Path.cwd())
    files = {}
    for name in (*BROKERS, "redis"):
        [key] = (key for key in sources(stack["services"][name], "secrets") if key.endswith("_cert"))
        files[name] = Path(stack["secrets"][key]["file"]).read_bytes()
    return files


def test_a_host_that_joins_restarts_nothing(grown: Operator) -> None:
    said = grown.up()

    assert grown.swarm.changes == []
    assert "clients cannot verify the proxy at 10.0.0.4, later" in said


def test_a_rotation_names_that_host(grown: Operator) -> None:
    tls.renew(here(**SETTINGS), grown.swarm)

    assert "cannot verify" not in grown.up()
    assert {"later", "10.0.0.4"} <= local.names_of(LOCAL, "broker")


def test_only_the_member_that_moves_there_gets_another_certificate(grown: Operator) -> None:
    moved = {"RABBITMQ2_PLACEMENT": "node.hostname == Later"}
    before = certificate_files(grown)

    after = certificate_files(grown, **moved)

    assert [name for name in before if before[name] != after[name]] == ["rabbitmq2"]
    assert {"later", "10.0.0.4", "rabbitmq2", "rabbitmq-proxy"} <= local.names_of(LOCAL, "rabbitmq2")
    assert certificate_files(grown, **moved) == after
    tls.renew(here(**SETTINGS | moved), grown.swarm)
    assert not set(certificate_files(grown, **moved).values()) & set(after.values())


def test_the_next_up_rolls_out_lasting_certificates_without_a_question(operator: Operator) -> None:  # noqa: F811
    with short_lived_certificates():
        operator.up(TLS="1")
    operator.swarm.changes.clear()

    code, out, err = operator.run("up")

    assert code == 0, err
    assert {f"deploy {name}" for name in (*BROKERS, "redis", "postgres")} <= set(operator.swarm.changes)
    assert "outage" not in out
    assert "give them the new" in out
    assert "up to date" in operator.up()
