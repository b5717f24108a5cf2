"""A stack as `init` writes it backs itself up, through a mistake, the loss of a host, and the loss of all."""

import json
import re
import shutil
import time
from functools import partial
from pathlib import Path

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.cluster.core.points import POINTS_PARAMETER
from rmqcluster.deploy.swarm.facts import BACKUP
from rmqcluster.deploy.swarm.project import environment
from rmqcluster.errors import ExitCode
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.counted_site import LETTER_COUNT, LETTERS, CountedSite
from tests.support.storage_servers import S3Server, s3_server
from tests.support.swarm import engine_suite
from tests.support.swarm.hosts import Host
from tests.support.swarm.images import BUILDER, Images
from tests.support.swarm.stack import restarted
from tests.support.swarm.swarms import Swarm
from tests.swarm.counted_stack import PROXY_PORT, add_application, deploy, deploy_saved, place_workers
from tests.swarm.typed import Terminal

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]

POLL_SECONDS = 5.0
POINT_SECONDS = 2 * PATIENCE_SECONDS  # Another host may first have to take over, and a third to copy the point.


def await_point(terminal: Terminal, place: str = "", *, may_have_gaps: bool = False, is_copied: bool = False) -> dict:
    """Return the first point that was begun after this call, and whose place begins like this."""
    began_at = time.time()

    def last_point() -> dict | None:
        member = terminal.host.docker("ps", "--quiet", "--filter", "name=_rabbitmq[0-9]")
        status = terminal.host.run("docker", "exec", member, "rmqcluster", "status", "--json")
        point = (json.loads(status.stdout or "{}").get("backups") or {}).get("last_point")
        is_new = point and point["at"] > began_at and point["place"].startswith(place)
        is_new = is_new and (point["also_on"] or not is_copied)
        return point if is_new and (may_have_gaps or not point["gaps"]) else None

    point = Retry(POINT_SECONDS, POLL_SECONDS).until(last_point)
    assert point, terminal.type("rmqcluster status; rmqcluster logs backup")
    return point


def undo_a_purge(terminal: Terminal, site: CountedSite) -> None:
    site.purge_letters()
    assert f"done: {LETTER_COUNT} messages" in terminal.type(f"rmqcluster restore --queue {LETTERS} --yes")
    site.assert_letters()


def use_the_volumes(swarm: Swarm, directory: Path, site: CountedSite) -> None:
    """The commands are typed on a host that has not made the point."""
    point = await_point(Terminal(swarm.manager, directory))
    terminal = Terminal(next(host for host in swarm.hosts if host.name != point["place"]), directory)
    assert point["is_local"]
    listed = json.loads(terminal.type(f"rmqcluster backup list --queue {LETTERS} --json 2>/dev/null"))["points"]
    [places] = ([each["place"], *each["also_in"]] for each in listed if each["number"] == point["number"])
    assert f"the volume on {point['place']}" in places
    undo_a_purge(terminal, site)
    assert "one-shot" not in terminal.type("docker service ls")


def send_points_to(storage: S3Server, terminal: Terminal) -> None:
    dotenv = terminal.directory / ".env"
    environment.set_values(dotenv, storage.settings | {"BACKUP_S3_SECRET": "mistyped", "BACKUP_EVERY_SECONDS": ""})
    assert "restore points cannot go to BACKUP_TO" in terminal.type("rmqcluster up", code=1)
    environment.set_values(dotenv, storage.settings)
    output = terminal.type("rmqcluster up")
    assert restarted(output) == []
    assert "Restore points go to s3://vault/shop." in output


def assert_no_secret_shows(host: Host, storage: S3Server) -> None:
    visible = host.docker("service", "inspect", *host.docker("service", "ls", "--quiet").split())
    assert [text for text in ("AGE-SECRET-KEY", storage.settings["BACKUP_S3_SECRET"]) if text in visible] == []


def lose_the_working_host(swarm: Swarm, directory: Path, site: CountedSite) -> Host:
    await_point(Terminal(swarm.manager, directory), "s3://")
    parameters = swarm.manager.docker(
        "exec", swarm.container("fog_rabbitmq1")[1], "rabbitmqctl", "list_global_parameters"
    )
    [record] = (line for line in parameters.splitlines() if line.split()[:1] == [POINTS_PARAMETER])
    [working] = (host for host in swarm.hosts if host.name in record)
    working.lose()
    await_point(Terminal(swarm.manager, directory), "s3://", may_have_gaps=True)  # It may have had the task database.
    site.await_progress()
    return working


def test_the_volumes_cover_a_mistake_until_there_is_a_destination(images: Images, tmp_path: Path) -> None:
    directory = tmp_path / "shop"
    with Swarm(3, images) as swarm, s3_server(tmp_path / "vault", swarm.bridge_address) as storage:
        site = deploy(swarm, directory, tmp_path / "backup.key", {"BACKUP_EVERY_SECONDS": "10"})
        with site.traffic():
            use_the_volumes(swarm, directory, site)
            send_points_to(storage, Terminal(swarm.manager, directory))


def hand_over_to(swarm: Swarm, host: Host) -> None:
    """Freeze the other instances of the service until the one on this host has made a point."""
    instances = {
        other: other.docker("ps", "--quiet", "--filter", f"label=com.docker.swarm.service.name=fog_{BACKUP}")
        for other in swarm.hosts
        if other is not host
    }
    for other, container in instances.items():
        other.docker("pause", container)
    await_point(Terminal(host, Path("/")), host.name)
    for other, container in instances.items():
        other.docker("unpause", container)


def test_the_tasks_and_an_earlier_purge_outlast_the_host_of_postgresql(images: Images, tmp_path: Path) -> None:
    """That host has also made the points. The fourth one replaces it, as the manual says."""
    directory = tmp_path / "shop"
    with Swarm(4, images) as swarm:
        site = deploy(swarm, directory, tmp_path / "backup.key", {})
        doomed, survivor, _, spare = swarm.hosts
        assert swarm.host_of("fog_postgres") is doomed
        terminal = Terminal(survivor, directory)
        task = terminal.type("rmqcluster task submit hello --payload Ada").strip()
        assert "Hello, Ada" in terminal.type(f"rmqcluster task wait {task}")
        hand_over_to(swarm, doomed)
        site.purge_letters()
        await_point(terminal, doomed.name, is_copied=True)
        assert "points reach back" in terminal.type("rmqcluster status")

        doomed.lose()
        swarm.await_states("Down", doomed)

        assert f"done: {LETTER_COUNT} messages" in terminal.type(f"rmqcluster restore --queue {LETTERS} --yes")
        site.assert_letters()
        places = dict.fromkeys(("RABBITMQ1_PLACEMENT", "POSTGRES_PLACEMENT"), f"node.hostname == {spare.name}")
        environment.set_values(directory / ".env", places)
        terminal.type("rmqcluster up --abandon-database --yes", code=ExitCode.UNREACHABLE)
        terminal.type("rmqcluster replace 1 --yes; rmqcluster wait --whole; rmqcluster up --yes || true")
        refusal = terminal.type("rmqcluster restore --only tasks --yes", code=1)
        [earlier] = re.findall(r"the earlier:  (.*)", refusal)
        terminal.type(f"{earlier} --yes")
        assert "Hello, Ada" in terminal.type(f"rmqcluster task wait {task}")


def test_a_worker_copies_the_points_of_the_only_manager(images: Images, tmp_path: Path) -> None:
    directory = tmp_path / "shop"
    with Swarm(3, images) as swarm:
        manager, *workers = swarm.hosts
        for worker in workers:
            manager.docker("node", "demote", worker.name)
        deploy(swarm, directory, tmp_path / "backup.key", {})
        terminal = Terminal(manager, directory)

        point = await_point(terminal, is_copied=True)

        assert {point["place"], point["also_on"]} == {manager.name, workers[0].name}
        assert "and 1 more" in terminal.type("rmqcluster backup list")


@pytest.mark.skipif(bool(engine_suite.SUITE), reason="the hosts get pip only from the classic builder's cache")
def test_blank_hosts_serve_the_applications_of_a_lost_site(images: Images, tmp_path: Path) -> None:
    directory, key, vault = tmp_path / "shop", tmp_path / "backup.key", tmp_path / "vault"
    with Swarm(3, images) as swarm, s3_server(vault, swarm.bridge_address) as storage:
        site = deploy(swarm, directory, key, storage.settings)
        task = Terminal(swarm.manager, directory).type("rmqcluster task submit hello --payload Ada").strip()
        with site.traffic():
            assert_no_secret_shows(swarm.manager, storage)
            lost = lose_the_working_host(swarm, directory, site)
            recovered_at = time.monotonic()
            terminal = Terminal(swarm.manager, directory)
            undo_a_purge(terminal, site)
            lost.start()
            await_point(terminal, "s3://")  # The promise does not cover the letters, which have only just come back.
            site.await_promise(recovered_at)
            site.lose(lambda: [host.lose() for host in swarm.hosts if host.is_running()])
    shutil.rmtree(directory)
    directory.mkdir()

    with Swarm(3, images) as swarm, s3_server(vault, swarm.bridge_address) as storage:
        terminal = Terminal(swarm.manager, directory)
        place_workers(swarm)
        deploy_saved("restore", swarm, terminal, BUILDER | images.names | storage.settings, key)

        site.assert_restored([f"{host.address}:{PROXY_PORT}" for host in swarm.hosts], tmp_path)
        assert "Hello, Ada" in terminal.type(f"rmqcluster task wait {task}")
        await_point(terminal, "s3://")
        environment.set_values(directory / ".env", {"BACKUP": "0"})
        assert f"remove {BACKUP}" in terminal.type("rmqcluster up")
        status = partial(terminal.type, "rmqcluster status || true")
        wait_until(lambda: re.search("(?m)^(last|no) backup", status()), PATIENCE_SECONDS, "no point is expected")
        terminal.type("rmqcluster clean --name fog")
        assert [host.name for host in swarm.hosts if "backup" in host.docker("volume", "ls")] == []


def test_the_application_of_a_lost_stack_starts_once_its_messages_are_back(images: Images, tmp_path: Path) -> None:
    directory, key, vault = tmp_path / "shop", tmp_path / "backup.key", tmp_path / "vault"
    directory.mkdir()
    with Swarm(1, images) as swarm, s3_server(vault, swarm.bridge_address) as storage:
        terminal = Terminal(swarm.manager, directory)
        terminal.type("rmqcluster init --single-host --no-tasks")
        settings = {"PUBLISH": "1", "RMQCLUSTER_SIZE": "1", "BACKUP_EVERY_SECONDS": "10", **storage.settings}
        environment.set_values(directory / ".env", settings)
        terminal.type("rmqcluster up")
        add_application(terminal)
        shutil.copy(directory / "backup.key", key)
        password = environment.read(directory / ".env", {})["MQ_APP1_PASS"]
        url = f"amqps://app1:{password}@{{}}:{PROXY_PORT}/app1"
        site = CountedSite([url.format(swarm.manager.address)], directory / "tls/fog/ca.pem")
        site.purge_letters()
        assert "Just those messages come back" in terminal.type(f"rmqcluster restore --queue {LETTERS} --yes")
        await_point(terminal, "s3://")
    shutil.rmtree(directory)
    directory.mkdir()

    with Swarm(1, images) as swarm, s3_server(vault, swarm.bridge_address) as storage:
        terminal = Terminal(swarm.manager, directory)
        output = deploy_saved("restore", swarm, terminal, BUILDER | images.names | storage.settings, key)

        before, _, after = output.partition("The restore has ended. Starting shop")
        assert ("deploy shop" in before, bool(after)) == (False, True)
        assert swarm.container("fog_shop")
        site.urls = [url.format(swarm.manager.address)]
        site.assert_letters()
