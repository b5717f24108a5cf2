"""The scripts that lock a server's volume, run by this machine's shell."""

import subprocess

import pytest

from rmqcluster.broker.node.move_mark import MoveMark
from rmqcluster.deploy.swarm.compose import stack_file
from rmqcluster.deploy.swarm.project import volume_lock
from rmqcluster.deploy.swarm.project.wanted import Project
from tests.deploy.swarm.stack_places import GIVEN, edit, made
from tests.deploy.swarm.stack_swarm import deploy_quickly
from tests.support.common import PATIENCE_SECONDS

PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


@pytest.fixture
def place(tmp_path, monkeypatch):
    deploy_quickly(monkeypatch)
    return made(tmp_path)


def entrypoint(place, name):
    return Project(place, GIVEN).render()["services"][name]["entrypoint"]


def locking(place, name, seconds=0):
    """The service's entrypoint up to the server, with `place` as its volume."""
    if name in ("redis", "postgres"):
        return [*entrypoint(place, name)[:4], place, str(seconds)]
    shell, option, script, *_ = stack_file.read(place / "compose.monitoring.yml")["services"][name]["entrypoint"]
    return [shell, option, script.replace("$$", "$"), place]


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, **options)


@pytest.mark.parametrize("name", ["redis", "postgres", "alertmanager", "grafana"])
def test_the_lock_lasts_as_long_as_any_process_of_the_server(place, name):
    start = locking(place, name)
    with subprocess.Popen([*start, "sh", "-c", "exec 3<&0; cat <&3 &"], **PIPES) as first:
        assert first.wait(PATIENCE_SECONDS) == 0
        second = run(*start, "echo", "serves")

    assert (second.returncode, second.stdout) == (75, "")
    assert "another container use" in second.stderr


@pytest.mark.ci
def test_the_next_server_starts_when_the_last_has_ended(place):
    start = locking(place, "redis", int(PATIENCE_SECONDS))
    with subprocess.Popen([*start, "sh", "-c", "echo serves; cat"], **PIPES) as first:
        assert first.stdout.readline() == "serves\n"
        with subprocess.Popen([*start, "echo", "serves"], **PIPES) as second:
            assert second.stderr.readline().startswith("not starting")
            first.stdin.close()
            assert second.communicate(timeout=PATIENCE_SECONDS) == ("serves\n", "")


def test_an_image_without_flock_starts_with_a_warning(place):
    done = run(*locking(place, "redis"), "/bin/echo", "serves", env={"PATH": str(place)})

    assert done.stdout == "serves\n"
    assert "cannot be locked" in done.stderr


@pytest.mark.parametrize(("directory", "added"), [(".", ""), ("./none", " -c dynamic_shared_memory_type=sysv")])
def test_postgres_does_without_shared_memory_that_it_cannot_write(place, directory, added):
    start = locking(place, "postgres")
    start[2] = start[2].replace("/dev/shm", directory)

    assert run(*start, "echo", "postgres", cwd=place).stdout == f"postgres{added}\n"


@pytest.mark.parametrize("released", [False, True])
def test_postgres_does_not_start_on_a_copy_that_a_move_has_marked(place, released):
    made(place, released=released)
    MoveMark(has_left=True).write(place)

    done = run(*locking(place, "postgres"), "echo", "serves")

    assert (done.returncode, done.stdout) == (78, "")
    assert "copy from a move" in done.stderr


def test_the_files_of_an_earlier_release_get_the_lock(place):
    made(place, released=True)
    seconds = str(volume_lock.WAIT_SECONDS)

    assert entrypoint(place, "postgres")[4:] == ["/var/lib/postgresql", seconds, "docker-entrypoint.sh"]
    assert entrypoint(place, "redis")[4:] == ["/data", seconds, "/bin/sh", "/usr/local/etc/redis/start.sh"]


def test_an_image_that_may_have_no_shell_is_left_alone_with_a_warning(place):
    edit(place / "compose.yml", '["/bin/sh", "/usr/local/etc/redis/start.sh"]', "[redis-server]")
    wired = Project(place, GIVEN)._rendered(None)

    assert wired.stack["services"]["redis"]["entrypoint"] == ["redis-server"]
    assert "services.redis: its data is not locked" in "".join(wired.warnings)
