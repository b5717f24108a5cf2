"""The worker's loop with real slots, and the test in the place of broker and scheduler."""

import json
import os
import queue
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import chdir, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from threading import Thread
from types import SimpleNamespace

import pytest

from rmqcluster.client.errors import Nacked
from rmqcluster.tasks.protocol.bundles import BUNDLE, packed, unpacked
from rmqcluster.tasks.protocol.messages import Grant, Limits, Offer, Release, Result, TaskClaim, Ticket, encode
from rmqcluster.tasks.worker import worker as module
from rmqcluster.tasks.worker.worker import Worker, WorkerSettings
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.slot_rig import project

pytestmark = pytest.mark.ci


def offer(number: int, name: str = "square", payload: bytes = b"[3]", **extra: object) -> Offer:
    fields = {"function": f"jobs:{name}"} | extra
    return Offer(Ticket(f"t{number}", 1, "token"), name, "", "", Limits(), payload, **fields)


class Rig:
    """Publisher and consumer of one worker. Every claim is granted."""

    server, channels_opened = "broker", 1

    def __init__(self, place: Path) -> None:
        self.place, self.sent, self.queue = place, [], queue.SimpleQueue()
        self.connections, self.is_full, self.on_reply = 0, False, None

    def publisher(self, servers, name, on_reply, best_effort):
        self.on_reply = on_reply
        return self

    def consumer(self, *_, **__):
        self.connections += 1
        return nullcontext(self)

    def publish(self, exchange, key, body, properties, timeout=None):
        for message in unpacked(properties.type, body):
            self.sent.append((key, properties, message))
            if isinstance(message, TaskClaim):
                self.reply(Grant(message.ticket, message.at))
        done = Future()
        done.set_result(None)
        return done

    def get(self, timeout):
        try:
            return self.queue.get(timeout=timeout)
        except queue.Empty:
            raise TimeoutError from None

    def close(self, timeout):
        pass

    def reply(self, message, user="boss"):
        self.on_reply(SimpleNamespace(type=message.kind, user_id=user), encode(message))

    def of(self, kind):
        return [message for _, _, message in self.sent if isinstance(message, kind)]

    def reported(self, **wanted):
        def matches():
            reports = [message for key, _, message in self.sent if key == "scheduler.report"]
            return reports and all(getattr(reports[-1], name) == value for name, value in wanted.items())

        wait_until(matches, PATIENCE_SECONDS, f"a report with {wanted}")


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    with project() as place:
        found = Rig(place)
        monkeypatch.setattr(module, "Publisher", found.publisher)
        monkeypatch.setattr(module, "Consumer", found.consumer)
        monkeypatch.setattr(module, "is_full", lambda _: found.is_full)
        monkeypatch.setattr(module, "REPORT_SECONDS", 3600)  # so each report is one of a change
        servers = SimpleNamespace(listed=[SimpleNamespace(user="worker1")], with_heartbeat=lambda _: None)
        with chdir(place):
            found.worker = Worker(WorkerSettings("small", 2, place, 600, ("jobs",), place / "secrets", "boss"), servers)
        found.thread = Thread(target=found.worker.run)
        found.thread.start()
        yield found
        found.worker.stop_now()
        found.thread.join(PATIENCE_SECONDS)


def test_only_the_scheduler_names_a_function_or_a_secret(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    """Not another account, and nobody through a queue."""
    rejected = []
    forbidden = {"secrets": ("key",)}, {"environment": ("A=b",)}, {"reserved_at": 1.0}
    for extra in ({}, *({"function": "", **field} for field in forbidden)):
        told = {"properties": SimpleNamespace(type="offer"), "body": encode(offer(1, **extra)), "queue": "tasks.normal"}
        rig.queue.put(SimpleNamespace(**told, reject=lambda: rejected.append(1)))
    rig.reply(offer(2), "worker2")
    rig.reply(offer(3), None)
    rig.reply(offer(4))
    wait_until(lambda: rig.of(Result) and len(rejected) == 4, PATIENCE_SECONDS, "one has run, and four are rejected")
    assert [(one.ticket.task, one.output) for one in rig.of(Result)] == [("t4", b"9")]
    assert [one.ticket.task for one in rig.of(TaskClaim)] == ["t4"]
    assert caplog.text.count("RMQCLUSTER_SCHEDULER_USER") == 1


def test_every_copy_of_a_queued_offer_is_acknowledged(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """One stays unacknowledged until the claim is confirmed, and the task is claimed once."""
    publish, confirm, acked = rig.publish, Future(), []
    monkeypatch.setattr(rig, "publish", lambda *message, **options: publish(*message, **options) and confirm)
    monkeypatch.setattr(rig, "reply", lambda _: None)
    body = encode(offer(1, function=""))
    for number in range(3):
        ack = partial(acked.append, number)
        rig.queue.put(SimpleNamespace(properties=SimpleNamespace(type="offer"), body=body, ack=ack))
    wait_until(lambda: len(acked) >= 2 and rig.of(TaskClaim), PATIENCE_SECONDS, "the copies have arrived")
    assert acked == [0, 1]
    confirm.set_result(None)
    wait_until(lambda: acked == [0, 1, 2], PATIENCE_SECONDS, "the last is acknowledged")
    assert len(rig.of(TaskClaim)) == 1


def test_a_refused_result_is_sent_again_without_its_copy(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """A subscriber's queue may be full."""
    publish = rig.publish

    def refusing_copies(exchange, key, body, properties, timeout=None):
        confirmed, refused = publish(exchange, key, body, properties), Future()
        refused.set_exception(Nacked("id", "a queue is full"))
        return refused if properties.headers else confirmed

    monkeypatch.setattr(rig, "publish", refusing_copies)
    monkeypatch.setattr(module, "REPORT_SECONDS", 0.01)
    rig.reply(offer(1))
    wait_until(lambda: rig.of(Result), PATIENCE_SECONDS, "the result is sent")
    rig.worker._report_at = 0.0  # The fixture has put off the next report, with which it is sent again.
    wait_until(lambda: len(rig.of(Result)) == 2, PATIENCE_SECONDS, "it is sent again")
    headers = [properties.headers for _, properties, message in rig.sent if isinstance(message, Result)]
    assert headers == [{"CC": ["results.copy.success.square"]}, None]


def test_a_change_is_reported_at_once(rig: Rig) -> None:
    """Of secrets, of the disk, and of the connection."""
    rig.reported(trusts="boss", secrets=(), slots=2, draining=False)
    assert "jobs:square" in rig.sent[0][2].functions
    for name in ("key", ".hidden"):
        (rig.place / "secrets" / name).touch()
    (rig.place / "secrets/below").mkdir()
    rig.reported(secrets=("key",))
    before, rig.channels_opened = len(rig.sent), 2
    wait_until(lambda: len(rig.sent) > before, PATIENCE_SECONDS, "a report on the new connection")
    rig.is_full = True
    rig.reported(trusts="", slots=0)
    assert {bool(one.reply_to) for key, one, _ in rig.sent if key.startswith("metrics.")} == {False}


def test_a_busy_worker_keeps_its_connection(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """While it is full and a task has just ended."""
    monkeypatch.setattr(module, "WAIT_SECONDS", 600)
    rig.reply(offer(0))
    wait_until(lambda: rig.of(Result), PATIENCE_SECONDS, "one has ended")
    for number in range(1, 4):
        rig.reply(offer(number, "hold", b"[0, 0.4]"))
    wait_until(lambda: len(rig.of(Result | Release)) == 4, PATIENCE_SECONDS, "all have ended")
    assert rig.connections == 1


def test_it_drains_until_it_is_hurried(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    """It reports as many slots as it holds tasks, and says what it waits for."""
    caplog.set_level("INFO")
    gate = rig.place / "gate"
    rig.reply(offer(1, "wait_for", json.dumps([str(gate)]).encode()))
    rig.reply(offer(2, "hold", b"[0, 600]"))
    wait_until(lambda: len(rig.worker._assignments.running) == 2, PATIENCE_SECONDS, "both run")
    rig.worker.stop()
    rig.reported(draining=True, trusts="", slots=2)
    gate.touch()
    rig.reported(draining=True, trusts="", slots=1)
    assert [(one.ticket.task, one.error) for one in rig.of(Result)] == [("t1", "")]
    assert "draining: waiting up to 600 s for wait_for t1, hold t2" in caplog.text
    rig.worker.stop_now()
    rig.thread.join(PATIENCE_SECONDS)
    assert [(one.ticket.task, one.started) for one in rig.of(Release)] == [("t2", True)]
    rig.reported(slots=0)


def test_tasks_that_share_slots_are_reported_and_drained_by_the_slot(rig: Rig) -> None:
    """A task that finds all seats taken is given back."""
    for number in range(7):
        rig.reply(offer(number, "nap", b"[600]", concurrency=3))
    abilities = ("values/2", "concurrency", "reserved-offers", "idempotent")
    rig.reported(shared_slots=("nap", "nap"), abilities=abilities)
    wait_until(lambda: len(rig.worker._assignments.running) == 6 and rig.of(Release), PATIENCE_SECONDS, "six run")
    rig.worker.stop()
    rig.reported(draining=True, slots=2)
    rig.worker.stop_now()
    rig.thread.join(PATIENCE_SECONDS)
    assert sorted((one.ticket.task, one.started) for one in rig.of(Release)) == [(f"t{n}", n < 6) for n in range(7)]


def test_it_does_not_drain_without_a_broker(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """The stack may have been removed around it."""
    monkeypatch.setattr(module, "CUT_OFF_SECONDS", 0.1)
    rig.reply(offer(1, "linger", b'["/dev/null", 600]'))
    wait_until(lambda: rig.worker._assignments.running, PATIENCE_SECONDS, "it runs")
    rig.server = None
    rig.worker.stop()
    rig.thread.join(PATIENCE_SECONDS)
    assert [one.started for one in rig.of(Release)] == [True]


@contextmanager
def command(place: Path, *words: str, **variables: str) -> Iterator[subprocess.Popen]:
    """Its server is a port of ours that refuses connections."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        server = f"amqp://worker1:password@127.0.0.1:{closed.getsockname()[1]}"
        environment = {"PATH": os.environ["PATH"], "RMQCLUSTER_SERVERS": server, "RMQCLUSTER_WORKER_SLOTS": "1"}
        argv = [sys.executable, "-I", "-m", "rmqcluster", "worker", *words]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen(argv, cwd=place, env=environment | variables, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()


def test_the_command_needs_only_an_application() -> None:
    """Here on PYTHONPATH, and with no tasks directory."""
    with project() as place, command(Path("/"), "--app", "jobs", PYTHONPATH=str(place)) as process:
        assert any("functions: jobs:about" in line for line in process.stdout)
        process.terminate()
        assert process.wait(PATIENCE_SECONDS) == 0


@pytest.mark.parametrize(
    ("words", "variables", "code", "said"),
    [
        (["--app", "shop/jobs.py"], {}, 64, "like shop.jobs"),
        ([], {"RMQCLUSTER_WORKER_APP": "lacking"}, 78, "No module named 'lacking'"),
        (["--app", "jobs"], {"RMQCLUSTER_TASKS_DIRECTORY": "/lacking"}, 78, "there is no directory /lacking"),
    ],
)
def test_the_command_refuses_to_start(words: list[str], variables: dict[str, str], code: int, said: str) -> None:
    """A tasks directory that was named must exist, also beside an application."""
    with project() as place, command(place, *words, **variables) as process:
        assert said in process.communicate(timeout=60)[0]
        assert process.returncode == code


def test_only_direct_offers_are_claimed_in_bundles(rig: Rig) -> None:
    """A scheduler of an earlier release, which offers through the queues, does not read bundles."""
    told = {"properties": SimpleNamespace(type="offer"), "body": encode(offer(1, function="")), "queue": "tasks.normal"}
    rig.queue.put(SimpleNamespace(**told, ack=lambda: None))
    rig.on_reply(SimpleNamespace(type=BUNDLE, user_id="worker2"), *packed([offer(2)]))
    rig.on_reply(SimpleNamespace(type=BUNDLE, user_id="boss"), *packed([offer(3)]))
    wait_until(lambda: len(rig.of(Result)) == 2, PATIENCE_SECONDS, "both have ended")
    claims = {one.ticket.task: properties.type for _, properties, one in rig.sent if isinstance(one, TaskClaim)}
    assert claims == {"t1": "claim", "t3": BUNDLE}


def test_an_offer_that_was_under_way_when_the_disk_filled_up_goes_back(rig: Rig) -> None:
    """Unclaimed, so that another worker can take it."""
    rig.is_full, requeued = True, []
    rig.reported(slots=0)
    told = {"properties": SimpleNamespace(type="offer"), "body": encode(offer(1, function="")), "queue": "tasks.normal"}
    delivery = SimpleNamespace(**told, reject=lambda requeue: requeued.append(requeue))
    rig.worker._events.put(lambda: rig.worker._offered(delivery))
    wait_until(lambda: requeued, PATIENCE_SECONDS, "it goes back")
    assert (requeued, rig.of(TaskClaim)) == ([True], [])


def test_a_result_leaves_before_the_claim_for_its_slot(rig: Rig) -> None:
    """Or the scheduler would take three tasks for started in two slots."""
    rig.on_reply(SimpleNamespace(type=BUNDLE, user_id="boss"), *packed(offer(number) for number in range(4)))
    wait_until(lambda: len(rig.of(Result | Release)) == 4, PATIENCE_SECONDS, "all have ended")
    claimed = set()
    for message in rig.of(TaskClaim | Result | Release):
        (claimed.add if isinstance(message, TaskClaim) else claimed.discard)(message.ticket)
        assert len(claimed) <= 2
