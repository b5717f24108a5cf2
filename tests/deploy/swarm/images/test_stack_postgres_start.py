"""The first start of PostgreSQL, with the stand-in's entrypoint and programs that only leave their files."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.common import PATIENCE_SECONDS

IMAGE = Path(__file__).parents[4] / "image"
PROGRAMS = {
    "id": "echo 999",
    "sync": ":",
    "initdb": """
        mkdir -p "$PGDATA" && [ -z "$(ls -A "$PGDATA")" ] || exit 1
        echo 18 >"$PGDATA/PG_VERSION"
        [ "$STOP_AT" != initdb ] || kill -KILL 0
    """,
    "postgres": """
        [ "${1:-}" = --single ] || exec cat "$PGDATA/pg_hba.conf" "$PGDATA/databases"
        [ "$STOP_AT" != database ] || kill -KILL 0
        cat >"$PGDATA/databases"
    """,
}
COMPLETE = 'host all all all scram-sha-256\nCREATE DATABASE "tasks";\n'


@pytest.fixture
def data(tmp_path):
    return tmp_path / "volume/18/docker"


@pytest.fixture
def start(tmp_path, data):
    """Returns what the server finds. It runs in a process group of its own, which is all that `kill 0` reaches."""
    for name, text in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
    entrypoints = ("docker-entrypoint.sh", "docker-ensure-initdb.sh")
    for name in entrypoints:
        shutil.copy(IMAGE / "standins/postgres-entrypoint.sh", tmp_path / name)
    for name in (*PROGRAMS, *entrypoints):
        (tmp_path / name).chmod(0o755)

    def run(stop_at=""):
        environment = {"PATH": f"{tmp_path}:/usr/bin:/bin", "POSTGRES_VOLUME": tmp_path / "volume", "PGDATA": data}
        environment |= {"POSTGRES_DB": "tasks", "POSTGRES_PASSWORD_FILE": "unread", "STOP_AT": stop_at}
        command = ["sh", IMAGE / "postgres-start.sh", "postgres"]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS, start_new_session=True
        )
        return done.stdout

    return run


@pytest.mark.parametrize("has_directory", [False, True])
@pytest.mark.parametrize("step", ["initdb", "database"])
def test_an_interrupted_first_start_begins_again(start, data, step, has_directory):
    if has_directory:
        data.mkdir(parents=True)

    assert start(stop_at=step) == ""
    assert start() == COMPLETE
    assert list(data.parent.iterdir()) == [data]


@pytest.mark.parametrize("lost", ["pg_hba.conf", "PG_VERSION"])
def test_a_directory_that_has_served_is_never_removed(start, data, lost):
    """Not even if it looks as unfinished as one that was interrupted."""
    start()
    (data / "rows").write_text("42")
    (data / lost).unlink()
    start()

    assert (data / "rows").read_text() == "42"


def test_a_link_to_another_disk_stays(start, data, tmp_path):
    (tmp_path / "disk").mkdir()
    data.parent.mkdir(parents=True)
    data.symlink_to(tmp_path / "disk")

    assert start() == COMPLETE
    assert (tmp_path / "disk/PG_VERSION").exists()
