"""Points in a directory are read through a real relay and listener."""

import os
import socket
import sys
import threading
from contextlib import closing

import pytest

from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.destinations import piped
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.piped import PipedStorage
from rmqcluster.destinations.storage import StorageFailed
from tests.backups.points.rig import KEY
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS
from tests.support.points import add_point, records, restored


@pytest.fixture
def opened(tmp_path, monkeypatch):
    """Gives a function that opens `tmp_path / "volume"` with a token. The listener has to end by itself afterwards."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        server = threading.Thread(target=piped.listen, args=(tmp_path / "volume", listener, "token", 0.01), daemon=True)
        argv = [sys.executable, "-m", piped.MODULE, "relay", *map(str, address)]
        monkeypatch.setattr(piped, "CONNECT_SECONDS", ENDLESS_SECONDS)
        with socket.create_connection(address):  # which keeps it from being idle
            server.start()
            yield lambda token="token": closing(
                PipedStorage.through("the volume", argv, {**os.environ, piped.TOKEN_VARIABLE: token}, PATIENCE_SECONDS)
            )
        server.join(PATIENCE_SECONDS)
        assert not server.is_alive()


def test_points_are_restored_through_it(opened, tmp_path):
    backlog = {"orders": {1: os.urandom(3 * piped.CHUNK_BYTES), 2: b"\n"}}
    with opened() as storage:
        assert (storage.list("points"), storage.get("format.json")) == ({}, None)
        add_point(PointWriter(DirectoryStorage(tmp_path / "volume"), KEY), backlog)

        assert restored(storage, KEY) == {1: records(backlog)}


def test_nothing_is_read_without_the_token_or_outside_of_the_directory(opened, tmp_path):
    (tmp_path / "volume").mkdir()
    (tmp_path / "secret").touch()
    with opened("another") as storage, pytest.raises(StorageFailed, match="the volume cannot be read"):
        storage.list("points")
    with opened() as storage:
        for name in ("../secret", str(tmp_path / "secret")):
            with pytest.raises(StorageFailed, match="is not in the repository"):
                storage.get(name)
        assert storage.list("points") == {}


@pytest.mark.parametrize(
    ("script", "seconds", "reason"),
    [
        ("echo no such container >&2", PATIENCE_SECONDS, "no such container"),
        ("""read line; echo '{"size": 9}'; printf half""", PATIENCE_SECONDS, "the connection has ended"),
        ("read line; read line", 0.01, "has not answered"),
    ],
)
def test_a_program_that_ends_or_hangs_fails_the_call(script, seconds, reason):
    with pytest.raises(StorageFailed, match=reason):
        PipedStorage.through("the volume", ["/bin/sh", "-c", script], {}, seconds).get("format.json")
