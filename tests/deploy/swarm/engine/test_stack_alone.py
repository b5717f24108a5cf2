"""One roll at a time, by a name that Swarm gives once."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest

from rmqcluster.deploy.swarm.engine import stack_lock as busy
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.engine.stack_lock import BEAT_LABEL, LABEL, Busy, alone
from rmqcluster.deploy.swarm.facts import EngineUnavailable
from rmqcluster.errors import ExitCode
from tests.support.engine_server import EngineServer, Run

TAKEN = (409, {"message": "rpc error: code = AlreadyExists desc = config fog_busy already exists"})
HOLDER = {"ID": "k", "Spec": {"Name": "fog_busy", "Labels": {LABEL: "make up on manager2 since 03:11:20Z"}}}


@pytest.mark.parametrize("failure", [None, ZeroDivisionError])
def test_the_name_is_given_back(server: EngineServer, engine: Engine, failure: type[Exception] | None) -> None:
    """However it ends; it says who has it, and is none of the stack's own configs."""
    server.answers |= {"POST /configs/create": (201, {"ID": "k"}), "DELETE /configs/k": (204, b"")}
    with suppress(ZeroDivisionError), alone(engine, "fog", "make up", print):
        assert server.changes == ["POST /configs/create"]
        if failure is not None:
            raise failure
    assert server.changes == ["POST /configs/create", "DELETE /configs/k"]
    assert server.bodies[0]["Name"] == "fog_busy"
    assert list(server.bodies[0]["Labels"]) == [LABEL, BEAT_LABEL]
    assert server.bodies[0]["Labels"][LABEL].startswith("make up on ")


def test_who_comes_second_is_told_of_the_first(server: EngineServer, engine: Engine) -> None:
    """Nothing is done; it says who is busy since when, and what to do about one that was killed."""
    longer = {"ID": "l", "Spec": {"Name": "fog_busy_2", "Labels": {}}}
    server.answers |= {"POST /configs/create": TAKEN, "GET /configs": (200, [longer, HOLDER])}
    done: list[str] = []

    with (
        pytest.raises(
            Busy, match=r"make up on manager2 since 03:11:20Z\. Try again .* docker config rm fog_busy"
        ) as told,
        alone(engine, "fog", "make up", print),
    ):
        done.append("changed")
    assert told.value.exit_code == ExitCode.TRY_AGAIN
    assert done == []


def held(server: EngineServer, monkeypatch: pytest.MonkeyPatch, holder) -> None:
    """The name is taken until it is removed."""
    monkeypatch.setattr(busy, "ABANDONED_SECONDS", 0.02)
    monkeypatch.setattr(busy, "POLL_SECONDS", 0.001)
    server.answers |= {
        "POST /configs/create": lambda: (201, {"ID": "mine"}) if "DELETE /configs/k" in server.changes else TAKEN,
        "GET /configs": lambda: (200, [holder()]),
        "DELETE /configs/k": (204, b""),
        "DELETE /configs/mine": (204, b""),
    }


def lease(version: int) -> dict:
    labels = {**HOLDER["Spec"]["Labels"], BEAT_LABEL: "0"}
    return {**HOLDER, "Version": {"Index": version}, "Spec": {"Name": "fog_busy", "Labels": labels}}


def of_an_earlier_release(minutes: int) -> dict:
    return {**HOLDER, "CreatedAt": f"{datetime.now(UTC) - timedelta(minutes=minutes):%FT%T}.123456789Z"}


def test_the_lock_of_a_killed_command_is_taken_over(server, engine, monkeypatch) -> None:
    held(server, monkeypatch, lambda: lease(7))
    with alone(engine, "fog", "make up", print):
        assert server.changes == ["POST /configs/create", "DELETE /configs/k", "POST /configs/create"]


@pytest.mark.parametrize("holder", [map(lease, count()).__next__, lambda: of_an_earlier_release(61)])
def test_the_lock_of_a_running_command_is_not(server, engine, monkeypatch, holder) -> None:
    held(server, monkeypatch, holder)
    with pytest.raises(Busy, match="make up on manager2"), alone(engine, "fog", "make up", print):
        pass
    assert server.changes == ["POST /configs/create"]


def test_a_holder_notices_that_its_lock_was_taken_over(server: EngineServer, engine: Engine) -> None:
    server.answers |= {
        "POST /configs/create": (201, {"ID": "k"}),
        "GET /configs/k": (200, lease(7)),
        "POST /configs/k/update": (200, {}),
    }
    with alone(engine, "fog", "make up", print) as guard:
        guard()
        assert server.bodies[-1]["Labels"][BEAT_LABEL] == "7"
        del server.answers["GET /configs/k"]
        with pytest.raises(Busy, match="another command has taken over"):
            guard()


def test_a_lost_reply_locks_nobody_out(server: EngineServer, engine: Engine) -> None:
    """The name is taken by this very run when only Swarm's answer was lost."""

    def mine() -> tuple[int, object]:
        return 200, [{"ID": "k", "Spec": {"Name": "fog_busy", "Labels": server.bodies[0]["Labels"]}}]

    lost = (500, {"message": "rpc error: code = DeadlineExceeded"})
    server.answers |= {"POST /configs/create": lost, "GET /configs": mine, "DELETE /configs/k": (204, b"")}
    with alone(engine, "fog", "make up", print):
        pass

    assert server.changes == ["POST /configs/create", "DELETE /configs/k"]


def test_another_refusal_is_told_as_it_is(server: EngineServer, engine: Engine) -> None:
    """Swarm without a leader has nobody who is busy."""
    server.answers["POST /configs/create"] = (503, {"message": "The swarm does not have a leader"})

    with pytest.raises(EngineUnavailable, match="does not have a leader"), alone(engine, "fog", "make up", print):
        pass


def test_a_name_is_given_back_when_swarm_has_a_leader_again(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager that was lost during the roll leaves nobody busy."""
    monkeypatch.setattr(busy, "POLL_SECONDS", 0.001)
    answers = iter([(503, {"message": "The swarm does not have a leader"}), (204, b"")])
    server.answers |= {"POST /configs/create": (201, {"ID": "k"}), "DELETE /configs/k": lambda: next(answers)}
    said: list[str] = []
    with alone(engine, "fog", "make up", said.append):
        pass

    assert said == []
    assert server.changes.count("DELETE /configs/k") == 2


def test_a_name_that_cannot_be_given_back_is_told(
    server: EngineServer, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was done is done."""
    monkeypatch.setattr(busy, "GIVE_BACK_SECONDS", 0.0)
    monkeypatch.setattr(busy, "POLL_SECONDS", 0.001)
    lost = (503, {"message": "The swarm does not have a leader"})
    server.answers |= {"POST /configs/create": (201, {"ID": "k"}), "DELETE /configs/k": lost}
    said: list[str] = []
    with alone(engine, "fog", "make up", said.append):
        pass

    assert said[0].endswith("the next change takes it over")


def test_a_second_restart_changes_nothing(server: EngineServer, run: Run) -> None:
    """The command ends with the exit code for trying again."""
    spec = {"Name": "fog_rabbitmq1", "TaskTemplate": {"ContainerSpec": {"Image": "i"}}, "Labels": {}}
    server.answers |= {
        "GET /services": (200, [{"ID": "s", "Version": {"Index": 1}, "Spec": spec}]),
        "POST /configs/create": TAKEN,
        "GET /configs": (200, [HOLDER]),
    }
    code, _, err = run("restart", "--yes", **server.environment)

    assert code == 75
    assert "stack fog is being changed: make up on manager2" in err
    assert server.changes == ["POST /configs/create"]
