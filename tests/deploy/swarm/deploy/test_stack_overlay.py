"""A manager blames the overlay only for what it has measured between hosts and containers that are alive."""

from types import SimpleNamespace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cluster.core.links import FaultKind
from rmqcluster.cluster.core.overlay import FailedProbe, Underlay
from rmqcluster.cluster.store.overlay_reports import encode_failures
from rmqcluster.deploy.swarm.deploy import overlay
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import BROKERS, EngineUnavailable
from rmqcluster.deploy.swarm.overlay_probe import DOUBTFUL
from rmqcluster.errors import NotRunning
from tests.deploy.swarm.stack_fakes import MANAGERS, STACK, FakeEngine, task
from tests.support.engine_server import TEMPLATE


def third_is_silent_for(*hosts: str) -> list[str]:
    silence = FailedProbe("rabbitmq3", FaultKind.NO_ANSWER)
    return [encode_failures(f"id-{host}", [silence] if host in hosts else []) for host in MANAGERS]


@pytest.fixture
def inside(monkeypatch: pytest.MonkeyPatch) -> Inside:
    """A stack whose third host is blocked."""
    engine = FakeEngine(lines=third_is_silent_for(*MANAGERS[:2]))
    for name, host in zip(BROKERS, MANAGERS, strict=True):
        engine.start(name, task(name, node_id=f"id-{host}"), spec={"TaskTemplate": TEMPLATE})
    monkeypatch.setattr(Inside, "member", lambda *_, **__: Completed(DOUBTFUL))
    monkeypatch.setattr(containers, "lines_from_networks", lambda *_: engine.lines)
    monkeypatch.setattr(overlay, "_underlay", lambda *_: Underlay())
    return Inside(engine, STACK)


def test_a_waiting_rollout_ends_with_the_cure(inside: Inside) -> None:
    with pytest.raises(NotRunning, match="open 4789/udp on manager3,"):
        overlay.OverlayGuard(inside).check()


def test_the_first_check_waits_for_a_new_members_container(inside: Inside, monkeypatch: pytest.MonkeyPatch) -> None:
    tasks = inside.engine.tasks
    first_answers = [(task("rabbitmq1", state="starting"),)] * 2
    monkeypatch.setattr(containers, "POLL_SECONDS", 0.0)
    monkeypatch.setattr(inside.engine, "tasks", lambda key: first_answers.pop() if first_answers else tasks(key))

    with pytest.raises(NotRunning, match="BROKEN OVERLAY"):
        overlay.OverlayGuard(inside).check()


def test_the_doubt_is_told_before_the_job_gets_the_time_that_is_left(
    inside: Inside, monkeypatch: pytest.MonkeyPatch
) -> None:
    events = []
    monkeypatch.setattr(overlay, "time", SimpleNamespace(monotonic=lambda: 100.0))
    monkeypatch.setattr(containers, "lines_from_networks", lambda *arguments: events.append(arguments[-1]) or [])
    overlay.examine(inside, overlay.Waiting(107.0, events.append))

    assert events == ["a probe across the overlay network has failed; measuring from every host", 7.0]


@pytest.mark.parametrize(("arguments", "port"), [([], 6379), (["--tls-port", "6380", "--port", "0"], 6380)])
def test_redis_is_probed_on_a_port_that_is_open(inside, monkeypatch, arguments, port) -> None:
    spec = {"TaskTemplate": {"ContainerSpec": {"Image": "redis", "Args": arguments}}}
    inside.engine.start("redis", task("redis", node_id="id-manager1"), spec=spec)
    words = []
    monkeypatch.setattr(Inside, "member", lambda _, *argv, **__: words.extend(argv) or Completed(0))
    overlay.examine(inside)

    assert f"redis:{port}" in words


def test_nothing_is_probed_once_the_time_is_up(inside: Inside) -> None:
    assert overlay.examine(inside, overlay.Waiting(ends_at=0.0)) is None


def test_nothing_is_measured_without_a_doubt(inside: Inside, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Inside, "member", lambda *_, **__: Completed(0))
    state = overlay.examine(inside)

    assert (len(state.running), state.faults) == (3, ())


def test_an_earlier_release_cannot_tell(inside: Inside, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Inside, "member", lambda *_, **__: Completed(1))

    assert overlay.examine(inside) is None


def test_a_container_that_its_own_host_does_not_reach_is_no_fault(inside: Inside) -> None:
    inside.engine.lines = third_is_silent_for(*MANAGERS)

    assert overlay.examine(inside).faults == ()


def test_a_container_that_was_replaced_meanwhile_is_no_fault(inside: Inside, monkeypatch: pytest.MonkeyPatch) -> None:
    def replace_and_report(*_: object) -> list[str]:
        inside.engine.renew("rabbitmq3")
        return inside.engine.lines

    monkeypatch.setattr(containers, "lines_from_networks", replace_and_report)

    assert overlay.examine(inside) is None


def test_a_member_that_gives_up_on_redis_is_measured_again(inside: Inside, monkeypatch: pytest.MonkeyPatch) -> None:
    def exit_and_report(*_: object) -> list[str]:
        ended = task("rabbitmq3", state="failed", exit_code=69)
        inside.engine.running["rabbitmq3"] = [task("next", node_id="id-manager3"), ended]
        return inside.engine.lines

    monkeypatch.setattr(containers, "lines_from_networks", exit_and_report)

    assert len(overlay.examine(inside).faults) == 2


def test_a_host_that_does_not_run_the_job_is_no_fault(inside: Inside, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> list[str]:
        raise EngineUnavailable("a job did not end on every host")

    monkeypatch.setattr(containers, "lines_from_networks", fail)

    assert overlay.examine(inside) is None
