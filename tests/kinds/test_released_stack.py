"""The commands of one release against a stack that another has deployed, and whose containers run that other one."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from rmqcluster import __version__
from rmqcluster.errors import ExitCode
from tests.kinds.cluster_kinds import Operator, deploy, one_manager
from tests.support.releases import PREVIOUS, PREVIOUS_VERSION, unpack
from tests.support.swarm.images import IMAGE, PROJECT, member_on
from tests.support.swarm.stack import MAKE_SECONDS

pytestmark = [pytest.mark.broker, pytest.mark.timeout(1800)]  # the first Swarm on a machine builds its images

QUEUE = "orders"
THIS = None
CONTAINERS_AND_COMMANDS = [
    pytest.param((PREVIOUS, THIS), id=f"containers-{PREVIOUS_VERSION}"),
    pytest.param((THIS, PREVIOUS), id=f"commands-{PREVIOUS_VERSION}"),
]
ITS_IMAGE = f"""\
FROM {member_on("newest")}
USER root
RUN rm -r /opt/rmqcluster/rmqcluster
COPY rmqcluster /opt/rmqcluster/rmqcluster
RUN python3 -m compileall -q /opt/rmqcluster/rmqcluster
USER rabbitmq
"""


@pytest.fixture(scope="module", params=CONTAINERS_AND_COMMANDS)
def operator(request, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    top = tmp_path_factory.mktemp("released")
    deployed, typed = (unpack(commit, top / commit) if commit else PROJECT for commit in request.param)
    with one_manager() as manager:
        if deployed != PROJECT:
            (deployed / "Dockerfile.test").write_text(ITS_IMAGE)
            options = "--network", "none", "--tag", IMAGE, "--file", str(deployed / "Dockerfile.test")
            manager.docker("build", *options, str(deployed), seconds=MAKE_SECONDS)
        operator = deploy(manager, top, deployed, typed)
        member = manager.docker("ps", "--quiet", "--filter", "name=fog_rabbitmq1")
        versions = manager.docker("exec", member, "rmqcluster", "--version"), operator.run("--version").stdout
        assert [__version__ in version for version in versions] == [deployed == PROJECT, typed == PROJECT]
        operator.write_definitions("definitions.json", QUEUE)
        operator.run("provision --file definitions.json --yes")
        yield operator


def test_its_state_is_shown(operator: Operator) -> None:
    assert operator.json("wait --whole")["verdict"] == "healthy"
    assert "HEALTHY" in operator.run("status").stdout
    assert operator.json("health")["verdict"] == "healthy"
    assert "dlq" in [queue["name"] for queue in operator.json("queues")]
    assert replace(operator, choice=["--stack", "fog"]).json("status")["verdict"] == "healthy"


def test_its_advice_works_as_printed(operator: Operator) -> None:
    operator.run("pause")
    try:
        status = operator.run("status", ExitCode.DEGRADED).stdout
        advice = operator.json("status", ExitCode.DEGRADED)["do"]
    finally:
        operator.run("resume")

    assert "rmqcluster --stack ../stack resume" in status
    assert any("rmqcluster --stack ../stack resume" in line for line in advice)


def test_it_is_backed_up_and_restored(operator: Operator) -> None:
    backup = operator.json("backup backup.zip --no-messages")

    assert backup["cluster_id"] == operator.json("status")["cluster_id"]
    assert operator.json("restore backup.zip --plan")["definitions"] == []
    operator.run("restore backup.zip --yes")


def test_its_messages_are_imported_and_exported(operator: Operator) -> None:
    operator.write_messages("in.jsonl", ["first", "second"])

    operator.run(f"messages import {QUEUE} in.jsonl")
    operator.run(f"messages export {QUEUE} out.jsonl --remove")

    assert operator.read_messages("out.jsonl") == ["first", "second"]


def test_a_conversion_is_planned(operator: Operator) -> None:
    assert [queue["name"] for queue in operator.json(f"convert {QUEUE} --plan")["queues"]] == [QUEUE]
