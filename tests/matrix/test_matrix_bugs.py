"""Rows K of the supervisor's own faults: a bug in every tick, no descriptor left, a disk that takes nothing.

They are planted from outside, by a module that Python loads before the supervisor, and are on while a file is there.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rmqcluster.client.ledger import Ledger
from rmqcluster.deploy.demo import layout
from rmqcluster.errors import ExitCode
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import broker_pid, epoch, goes_on, lease_holder, reasons, under_load
from tests.support.clusters.shared import shared
from tests.support.common import wait_until

ROOT = Path(__file__).parents[2]
FORMED_SECONDS = 180.0
TOLD_SECONDS = 40.0
WITHIN_STOP_SECONDS = 9.0
PLANTED = """
import errno, os, resource, threading, time
from pathlib import Path

import rmqcluster.supervisor.agent.agent as agent
import rmqcluster.broker.node.files as files

HERE = Path(__file__).parent
decide, write_file = agent.decide, files.write_file


def buggy_decide(rules, o):
    assert not (HERE / "bug").exists(), "planted by a test"
    return decide(rules, o)


def full_write_file(path, content, mode=0o600):
    if (HERE / "full").exists():
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    write_file(path, content, mode)


def use_up():
    taken, rounds = [], 0
    while True:
        time.sleep(0.1)
        if not (HERE / "greedy").exists():
            rounds = 0
            while taken:
                os.close(taken.pop())
        elif rounds < 5:  # what is closed by others in the meantime as well
            rounds += 1
            try:
                while True:
                    taken.append(os.open(os.devnull, os.O_RDONLY))
            except OSError:
                pass


resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
agent.decide, files.write_file = buggy_decide, full_write_file
threading.Thread(target=use_up, daemon=True).start()
"""


class Planted(Cluster):
    """Three members whose supervisors can be given a fault."""

    def form(self) -> None:
        self.redis_start()
        _start(self)
        self.await_members(seconds=FORMED_SECONDS)


@pytest.fixture
def planted(request: pytest.FixtureRequest) -> Cluster:
    return shared(request, Planted.formed)


@pytest.fixture(autouse=True)
def load(planted: Cluster) -> Iterator[Ledger]:
    """Every test begins with three members, and ends as the same cluster with every confirmed message."""
    with under_load(planted) as ledger:
        yield ledger
    planted.assert_one()


def _start(cluster: Cluster, *numbers: int) -> None:
    layout.write(_place(cluster) / "sitecustomize.py", PLANTED, cluster.owner)
    cluster.start(*numbers, extra={"PYTHONPATH": f"{_place(cluster)}:{ROOT}"})


def _place(cluster: Cluster) -> Path:
    return layout.make_directory(cluster.demo.directory / "planted", cluster.owner)


@contextmanager
def fault(cluster: Cluster, name: str) -> Iterator[None]:
    """In all supervisors at once: they run the same code."""
    path = _place(cluster) / name
    path.touch()
    try:
        yield
    finally:
        path.unlink()


def await_reason(cluster: Cluster, words: str) -> None:
    """Every member's page says that this is wrong with every one of them."""
    for by in cluster.numbers:
        wait_until(lambda by=by: len(reasons(cluster, by, words)) == 3, TOLD_SECONDS, f"{by} tells of {words!r}")


def test_k12_a_bug_in_every_tick_of_every_member(planted: Cluster, load: Ledger) -> None:
    """The brokers serve on, health checks are green, the verdict names the bug, nobody holds the lease; a stop is an
    orderly one, and everybody is a member again as soon as ticks work."""
    brokers = planted.broker_pids()
    with fault(planted, "bug"):
        await_reason(planted, "AssertionError")
        wait_until(lambda: lease_holder(planted) is None, TOLD_SECONDS, "the lease is given up")
        goes_on(load)
        assert planted.broker_pids() == brokers
        assert [planted.cli(n, "healthcheck").returncode for n in planted.numbers] == [0, 0, 0]
        assert planted.cli(1, "status").returncode == ExitCode.DEGRADED
        assert "AssertionError" in planted.cli(1, "doctor").stdout
        planted.terminate(3)
        assert planted.exit_code(3, WITHIN_STOP_SECONDS) == 0
        assert planted.logged(3, "SIGTERM received")
        assert sum("Traceback" in line for line in planted.log(1, 5000)) == 1
    _start(planted, 3)
    planted.await_members(seconds=FORMED_SECONDS)


def test_k16_no_descriptor_is_left(planted: Cluster, load: Ledger) -> None:
    """The cause is reported, the health check stays green, and a broker that crashes is started again."""
    crashed = broker_pid(planted, 1)
    with fault(planted, "greedy"):
        await_reason(planted, "file descriptors are used up")
        planted.kill_broker(1)
        wait_until(lambda: broker_pid(planted, 1) not in (None, crashed), TOLD_SECONDS, "the broker is started again")
        wait_until(lambda: planted.amqp_is_open(1), 60, "it serves")
        assert [planted.cli(n, "healthcheck").returncode for n in planted.numbers] == [0, 0, 0]
        goes_on(load)
    planted.await_members(seconds=FORMED_SECONDS)
    wait_until(lambda: not reasons(planted, 1, "descriptors"), TOLD_SECONDS, "the trouble is over")


def test_g4_k16_disks_that_take_nothing(planted: Cluster, load: Ledger) -> None:
    """Nothing that runs is harmed; who takes the lease and cannot remember its epoch gives it back, and says why."""
    brokers, high = planted.broker_pids(), epoch(planted)
    with fault(planted, "full"):
        with planted.redis() as client:
            client.delete("rabbitmq:monitor:lease")
        wait_until(lambda: epoch(planted) > high, TOLD_SECONDS, "another lease is taken")
        await_reason(planted, "No space left on device")
        wait_until(lambda: lease_holder(planted) is None, TOLD_SECONDS, "it is given back")
        goes_on(load)
        assert planted.broker_pids() == brokers
    wait_until(lambda: lease_holder(planted) is not None, TOLD_SECONDS, "somebody acts for the cluster again")
