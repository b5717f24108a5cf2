"""What counts as a sign of life of a member that is taken for lost, on real sockets."""

import errno
import socket
import threading
from collections.abc import Iterator
from contextlib import closing

import pytest

from rmqcluster.broker.admin import life
from rmqcluster.errors import BrokerUnavailable

NODE = "rabbit@localhost"


@pytest.fixture
def door() -> Iterator[socket.socket]:
    """A port that is open, and whose owner never says a word: a process that hangs."""
    with closing(socket.create_server(("127.0.0.1", 0))) as server:
        yield server


def closed_port() -> int:
    with closing(socket.create_server(("127.0.0.1", 0))) as server:
        return int(server.getsockname()[1])


def epmd(server: socket.socket, answer: bytes) -> None:
    """Answers one question for a port like epmd."""

    def serve() -> None:
        connection, _ = server.accept()
        with connection:
            assert connection.recv(100) == b"\x00\x07zrabbit"
            connection.sendall(answer)

    threading.Thread(target=serve, daemon=True).start()


def test_refused_everywhere_is_silence() -> None:
    """Nothing listens there any more."""
    assert life.signs_of_life({NODE: (f"localhost:{closed_port()}",)}, closed_port()) == ()


def test_a_supervisor_that_hangs_is_alive(door: socket.socket) -> None:
    """An accepted connection is an answer, whatever follows."""
    address = f"127.0.0.1:{door.getsockname()[1]}"

    assert life.signs_of_life({NODE: (address,)}, closed_port()) == (f"{NODE} answers at {address}",)


@pytest.mark.parametrize(("answer", "lives"), [(b"\x77\x00\x64\x6c", True), (b"\x77\x01", False)])
def test_epmd_knows_a_broker_that_boots(door: socket.socket, answer: bytes, lives: bool) -> None:
    """A registered name is a broker that runs or boots; an epmd that others share says nothing of who is gone."""
    epmd(door, answer)
    found = life.signs_of_life({NODE: ()}, door.getsockname()[1])

    assert [("runs or boots" in words) for words in found] == [True] * lives


def test_a_machine_without_descriptors_has_heard_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """S14: our own trouble is no silence of theirs."""

    def full(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(life, "connect", full)
    with pytest.raises(BrokerUnavailable, match="cannot ask localhost"):
        life.signs_of_life({NODE: ()}, 4369)
