"""A stack as `init` writes it: the lines that `up` prints, and the extension of short-lived certificates."""

import contextlib
import os
import shlex
import shutil
import ssl
import sysconfig
from pathlib import Path

import pytest

from rmqcluster.deploy.pki import contents
from rmqcluster.deploy.swarm.project import environment
from tests.support import printed_lines
from tests.support.drivers.on_swarm import SwarmDriver
from tests.support.printed_lines import ARRIVED, CELERY, PIKA, below, celery_setting, closing
from tests.support.short_lived import PROGRAM
from tests.support.swarm.images import IMAGE, Images
from tests.support.swarm.stack import restarted
from tests.support.swarm.swarms import Swarm
from tests.support.unconfigured_programs import run_unconfigured_programs
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1500)]

WITH_CLIENTS = (
    f"--mount type=bind,source={sysconfig.get_path('purelib')},target=/site,ro --env PYTHONPATH=/site "
    f"--no-healthcheck --entrypoint python3 {IMAGE}"
)


def assert_containers_connect(terminal: Terminal, lines: list[str]) -> None:
    options = below("Connect a container", lines)
    for arguments in ([PIKA], [CELERY], [CELERY, celery_setting(lines)]):
        assert ARRIVED in terminal.type(f"docker run --rm {options} {WITH_CLIENTS} -c {shlex.join(arguments)}").split()

    terminal.type(below("Connect a service", lines))
    job = "docker service create --quiet --name shop --mode replicated-job --restart-condition none --no-resolve-image"
    program = shlex.join([PIKA + CELERY, celery_setting(lines)])
    terminal.type(f"timeout 120 {job} {below('Connect a service', lines, 2)} {WITH_CLIENTS} -c {program}")
    assert terminal.type("docker service logs --raw shop").split().count(ARRIVED) == 2


def test_the_printed_lines_work_and_short_lived_certificates_are_extended(images: Images, tmp_path: Path) -> None:
    with Swarm(1, images) as swarm:
        host = swarm.manager
        terminal = Terminal(host, tmp_path)
        terminal.type("rmqcluster init --single-host --no-tasks")
        assert_containers_connect(terminal, closing(terminal.type(f"python -c {shlex.quote(PROGRAM)} up 2>&1")))
        old_ca = shutil.copy(tmp_path / "tls/fog/ca.pem", tmp_path / "old-ca.pem")

        environment.set_values(tmp_path / ".env", {"PUBLISH": "1"})
        output = terminal.type("rmqcluster up 2>&1")

        assert sorted(restarted(output)) == ["rabbitmq1", "rabbitmq2", "rabbitmq3"]
        for port in (5671, 5670, 5669):
            served = ssl.get_server_certificate((host.address, port), ca_certs=str(old_ca), timeout=20)
            assert not contents.ends_too_soon(served.encode())
        setup = f"export DOCKER_HOST={host.environment()['DOCKER_HOST']}"
        printed_lines.assert_clients_work(closing(output), tmp_path, setup=setup)


@pytest.mark.release
def test_ordinary_programs_work_and_survive_a_wiped_member(images: Images, tmp_path: Path) -> None:
    with Swarm(1, images) as swarm:
        terminal = Terminal(swarm.manager, tmp_path)
        terminal.type("rmqcluster init --single-host")
        environment.set_values(tmp_path / ".env", {"PUBLISH": "1"})  # The programs run outside of the overlay network.
        variables = printed_lines.exported(closing(terminal.type("rmqcluster up 2>&1")), tmp_path)
        assert variables["AMQP_URL"].startswith("amqps://")
        assert "would be safer" not in terminal.type("rmqcluster up --plan")

        def wipe_the_first_member() -> None:
            with contextlib.closing(
                SwarmDriver(print, os.environ | swarm.manager.environment(), directory=tmp_path)
            ) as driver:
                node = driver.nodes()[0]
                driver.kill(node)
                driver.wipe(node)
                driver.start(node)
                terminal.type("rmqcluster wait --whole")

        run_unconfigured_programs(variables, wipe_the_first_member)
