"""Rows K: mistakes in the operator's own variables and files, on an ordinary restart of a member with data."""

import pytest

from rmqcluster.deploy.demo import layout
from rmqcluster.errors import ExitCode
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import identity, publish, take

MESSAGES = [b"%d" % number for number in range(50)]


def refuse_to_start(formed: Cluster, number: int, **extra: str) -> str:
    """Stop the member in order, start it with these variables; what its log says of the refusal."""
    if formed.demo.node(number).is_up:
        formed.terminate(number)
        assert formed.exit_code(number) == ExitCode.OK
    formed.start(number, extra=extra)
    assert formed.exit_code(number, 60) == ExitCode.CONFIGURATION
    return "\n".join(formed.log(number, 40))


def test_k9_a_variable_that_moves_the_data_is_refused(formed: Cluster) -> None:
    """RABBITMQ_MNESIA_DIR at an ordinary restart: exit 78 with the fix, nothing is taken for a blank disk, and without
    the variable the member serves again with its data."""
    publish(formed, 2, *MESSAGES)
    before = identity(formed)
    elsewhere = formed.demo.node_directory(2) / "elsewhere"

    said = refuse_to_start(formed, 2, RABBITMQ_MNESIA_DIR=str(elsewhere))
    assert "RABBITMQ_MNESIA_DIR: it moves the broker's data" in said
    assert "remove it" in said
    assert not elsewhere.exists()

    formed.start(2)
    formed.await_members()
    assert identity(formed) == before
    assert sorted(take(formed, 2, len(MESSAGES))) == sorted(MESSAGES)


@pytest.mark.parametrize(
    ("variable", "content", "mistake"),
    [
        ("RABBITMQ_ENABLED_PLUGINS_FILE", "[rabbitmq_management,\n rabbitmq_shovle].\n", "there is no plugin"),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", "[\n {rabbit, [}\n].\n", "syntax error before"),
        ("RABBITMQ_CONF_ENV_FILE", "LOG=info\nMNESIA_DIR=/data\n", "MNESIA_DIR: it moves the broker's data"),
        ("RABBITMQ_CONF_ENV_FILE", "LOG=info\nX=(1)\n", "Syntax error"),
    ],
    ids=["enabled_plugins", "advanced.config", "variable in rabbitmq-env.conf", "syntax of rabbitmq-env.conf"],
)
def test_k11_a_mistake_in_a_file_is_refused_with_its_line(
    formed: Cluster, variable: str, content: str, mistake: str
) -> None:
    """Exit 78, as for rabbitmq.conf, with file and line; the member's data waits for the corrected file."""
    file = layout.write(formed.demo.node_directory(3) / "mistaken.conf", content, formed.owner)
    before = identity(formed)

    assert f"{file} line 2: " in (said := refuse_to_start(formed, 3, **{variable: str(file)}))
    assert mistake in said
    assert identity(formed) == before


def test_k11_it_serves_again_with_good_files(formed: Cluster) -> None:
    """After all these refusals."""
    formed.heal()
