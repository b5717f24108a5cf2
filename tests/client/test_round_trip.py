"""A client that gets no answer is told so, with what to do; the way that works is tried on real brokers."""

import socket

import pytest

from rmqcluster.base.config.settings import Account, Rights, Secret
from rmqcluster.client import round_trip
from rmqcluster.client.round_trip import ClientFailed, RoundTrip

ACCOUNT = Account("admin", Secret("canary"), Rights.ADMINISTRATOR)


def test_nobody_listens() -> None:
    """A refused connection is no broker; the password is in no message."""
    with pytest.raises(ClientFailed, match="could not connect: no broker answers there") as failed:
        RoundTrip("127.0.0.1", 1, "/fog", ACCOUNT).check()
    assert "PUBLISH=1" in failed.value.fix
    assert "canary" not in str(failed.value)


def test_who_says_nothing_is_not_waited_for_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever hangs: silence is never a success."""
    monkeypatch.setattr(round_trip, "TOTAL_SECONDS", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as mute, pytest.raises(ClientFailed, match=r"no answer within 0\.2 s"):
        RoundTrip("127.0.0.1", mute.getsockname()[1], "/fog", ACCOUNT).check()
