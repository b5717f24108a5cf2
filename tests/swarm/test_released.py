"""A stack that an earlier release deployed, from that release's own files, is taken over by this one."""

import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from rmqcluster import __version__
from rmqcluster.deploy.swarm.compose.by_hand import VOLUMES_LABEL
from rmqcluster.deploy.swarm.deploy import changed_services
from rmqcluster.errors import ExitCode
from tests.support.drivers.on_swarm import SwarmDriver
from tests.support.drivers.traffic import Traffic
from tests.support.drivers.validator import validated
from tests.support.released_shop import WITH_FUNCTIONS, MadeByHand, Manual, Shop
from tests.support.releases import PREVIOUS, PREVIOUS_VERSION, is_before_0_19, unpack
from tests.support.swarm import engine_suite
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import BACKUP_IMAGE, IMAGE, PROJECT, SCHEDULER_IMAGE, Images, member_on, tag_member
from tests.support.swarm.stack import BROKERS, MAKE_SECONDS, POSTGRES, restarted
from tests.support.swarm.swarms import Swarm

RELEASE, SERIES = "8181eb3", "4.2"
ITS_IMAGE = f"""\
FROM {member_on(SERIES)}
USER root
RUN rm -r /opt/rmqcluster/rmqcluster
COPY rmqcluster /opt/rmqcluster/rmqcluster
RUN python3 -m compileall -q /opt/rmqcluster/rmqcluster
USER rabbitmq
"""
# The hosts reach no mirror. So the release's `swarm app` finds pip in its base, and its apt-get has nothing to do.
WITH_PACKAGE = """\
FROM {base}
USER root
RUN rm -r /opt/rmqcluster/rmqcluster && ln -s /bin/true /usr/local/bin/apt-get
COPY rmqcluster /opt/rmqcluster/rmqcluster
RUN python3 -m compileall -q /opt/rmqcluster/rmqcluster
USER rabbitmq
"""
BASES = {IMAGE: f"{SCHEDULER_IMAGE}:latest-build", SCHEDULER_IMAGE: SCHEDULER_IMAGE, BACKUP_IMAGE: BACKUP_IMAGE}
DATABASE, START_SCRIPT = f"{POSTGRES}:5432", "image/postgres-start.sh"

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200)]
needs_cached_pip = pytest.mark.skipif(
    bool(engine_suite.SUITE), reason="the hosts get pip only from the classic builder's cache"
)


@pytest.fixture
def single(images: Images) -> Iterator[Swarm]:
    """Each test leaves a stack and its images behind."""
    with Swarm(1, images) as swarm:
        yield swarm


@needs_cached_pip
def test_a_stack_of_the_previous_release_is_updated(images: Images, single: Swarm, tmp_path: Path) -> None:
    host, release, place = single.manager, unpack(PREVIOUS, tmp_path / "release"), tmp_path / "fog"
    variables = {"ENV_FILE": str(place / ".env"), "SINGLE_HOST": "1", **images.names}
    typed = partial(swarm_in, place, host, variables)
    build_images_of(release, host)
    place.mkdir()
    typed(release, "init", ".")
    typed(release, "up")
    task = typed(release, "task", "submit", "hello", "--payload", "Ada").strip()
    before = releases_in(host)
    assert set(before.values()) == {PREVIOUS_VERSION}

    driver = SwarmDriver(print, os.environ | host.environment() | variables, directory=place)
    with closing(driver), validated(driver, Traffic(driver.servers())) as allowance:
        allowance.restarted.update(driver.nodes())
        volumes = volumes_by_label(driver)
        assert volumes["rabbitmq1_data"] == "fog_rabbitmq1_data"
        assert changed_services.read(driver.engine, "fog").changes == {}
        typed(PROJECT, "init", ".")
        typed(PROJECT, "build")
        said = typed(PROJECT, "up")
        assert volumes_by_label(driver) == volumes

    assert "changed by hand" not in said
    assert sorted(restarted(said)) == list(BROKERS)
    assert releases_in(host) == dict.fromkeys(before, __version__)
    assert "the running stack is up to date" in typed(PROJECT, "up")
    assert "Hello, Ada" in typed(PROJECT, "task", "wait", task)
    assert "Hello, Bob" in typed(PROJECT, "task", "submit", "hello", "--wait", "--payload", "Bob")

    assert "HEALTHY" in typed(release, "status")
    assert "Hello, Cy" in typed(release, "task", "submit", "hello", "--wait", "--payload", "Cy")
    assert "fog_" in host.docker("volume", "ls")
    typed(release, "clean", "--name", "fog")
    assert "fog_" not in host.docker("volume", "ls")


def test_an_old_stack_is_refused_while_it_runs_and_opens_once_it_is_down(
    upgrade_images: Images, single: Swarm, tmp_path: Path
) -> None:
    host, release = single.manager, unpack(RELEASE, tmp_path / "release")
    (release / "Dockerfile").write_text(ITS_IMAGE)
    host.docker("build", "--network", "none", "--tag", IMAGE, str(release), seconds=MAKE_SECONDS)
    variables = {"ENV_FILE": str(tmp_path / "stack.env"), "SINGLE_HOST": "1", "TASKS": "no"}
    typed = partial(swarm_in, release, host, variables)
    typed(release, "env")
    typed(release, "up")
    identity = json.loads(typed(release, "run", "status", "--json"))["cluster_id"]
    tag_member(single.hosts, SERIES)
    containers = host.docker("ps", "--quiet")

    assert PREVIOUS_VERSION in typed(PROJECT, "up", "--yes", exit_code=ExitCode.DEGRADED)
    assert host.docker("ps", "--quiet") == containers

    typed(PROJECT, "down", "--yes")
    typed(PROJECT, "up")
    assert json.loads(typed(PROJECT, "status", "--json"))["cluster_id"] == identity
    assert "add rabbitmq5" in typed(PROJECT, "scale", "5", "--plan")
    assert "RABBITMQ_SERIES" not in (tmp_path / "stack.env").read_text()


@pytest.mark.timeout(1800)
@needs_cached_pip
def test_an_old_stack_with_tasks_opens_and_its_backup_restores(images: Images, single: Swarm, tmp_path: Path) -> None:
    host, release = single.manager, unpack(WITH_FUNCTIONS, tmp_path / "release")
    place, backup = tmp_path / "fog", str(tmp_path / "fog.zip")
    variables = {"ENV_FILE": str(place / ".env"), "SINGLE_HOST": "1", **images.names}
    typed = partial(swarm_in, place, host, variables)
    build_images_of(release, host)
    shop = Shop(release, Manual(release), tmp_path / "shop")
    shop.install_from_wheels()
    place.mkdir()
    typed(release, "init", ".")
    typed(release, "app", *shop.modules, "--from", "../shop", "--secrets", "../shop/secrets")
    before = releases_in(host)
    assert set(before.values()) == {"0.5.0"}

    # A driver reaches the stack through a container on its network, which does not outlast `down`.
    new_driver = partial(SwarmDriver, print, os.environ | host.environment() | variables, [DATABASE], place)
    with closing(new_driver()) as driver:
        made_by_hand(driver).move_in()
        shop.open(*database_urls(driver))
        typed(release, "backup", backup)

        with shop.taking_orders():
            assert START_SCRIPT in typed(PROJECT, "init", ".").partition("kept")[2]
            (place / START_SCRIPT).unlink()
            typed(PROJECT, "init", ".")
            typed(PROJECT, "build")

    typed(PROJECT, "down", "--yes")
    typed(PROJECT, "up")
    assert releases_in(host) == dict.fromkeys(before, __version__)
    assert "the running stack is up to date" in typed(PROJECT, "up")

    with closing(new_driver()) as driver:
        by_hand = made_by_hand(driver)
        shop.use_database(*database_urls(driver))
        by_hand.assert_intact()
        shop.assert_intact(PROJECT)

        by_hand.remove()
        typed(PROJECT, "restore", backup, "--yes")
        by_hand.assert_restored()
        shop.assert_restored(PROJECT)
        shop.run_the_manuals_programs(PROJECT)


def swarm_in(place: Path, host: Host, variables: dict[str, str], code: Path, *words: str, exit_code: int = 0) -> str:
    """The output of the rmqcluster in `code`."""
    group = ["swarm"] if is_before_0_19(code) else []
    command = ["env", "--chdir", str(place), sys.executable, "-P", "-m", "rmqcluster", *group, *words]
    done = host.run(*command, environment={"PYTHONPATH": str(code), **variables}, seconds=MAKE_SECONDS)
    print(f"$ {code.name}: {' '.join(words)}\n{done.stdout}{done.stderr}", flush=True)
    assert done.returncode == exit_code
    return done.stderr if exit_code else done.stdout


def build_images_of(release: Path, host: Host) -> None:
    for tag, base in BASES.items():
        (release / "Dockerfile.test").write_text(WITH_PACKAGE.format(base=base))
        options = "--network", "none", "--tag", tag, "--file", str(release / "Dockerfile.test")
        host.docker("build", *options, str(release), seconds=MAKE_SECONDS)


def made_by_hand(driver: SwarmDriver) -> MadeByHand:
    return MadeByHand(driver.servers, lambda: driver.management(driver.nodes()[0], 60))


def database_urls(driver: SwarmDriver) -> tuple[str, str]:
    """An application's and an operator's."""
    return database_url(driver, "app", "POSTGRES_APP_PASS"), database_url(driver, "scheduler", "POSTGRES_PASS")


def database_url(driver: SwarmDriver, user: str, password_variable: str) -> str:
    host, port = driver.address(DATABASE)
    return f"postgresql://{user}:{driver.project.variables[password_variable]}@{host}:{port}/schedulerdb"


def volumes_by_label(driver: SwarmDriver) -> dict[str, str]:
    """Return Docker's name for each volume of the stack file, as the services' labels record it."""
    labels = [json.loads(service.labels.get(VOLUMES_LABEL, "{}")) for service in driver.engine.services("fog").values()]
    return {key: name for label in labels for key, name in label.items()}


def releases_in(host: Host) -> dict[str, str]:
    """The version of rmqcluster in each container of a member, a scheduler or a worker, by service and slot."""
    listed = host.docker("ps", "--format={{.Names}}")
    names = re.findall(r"^fog_(?:rabbitmq\d|scheduler|worker-\w+)\.\S+", listed, re.MULTILINE)
    assert len(names) == 3 + 2 + 3, listed
    return {name.rpartition(".")[0]: host.docker("exec", name, "rmqcluster", "--version").split()[-1] for name in names}
