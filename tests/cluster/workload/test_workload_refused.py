"""Which refusals are named, with which remedy, and what other releases read of it."""

import json
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.cluster.core.queues.helpers import MOVER_ACCOUNT
from rmqcluster.cluster.core.workload.report import Client, WarningKind
from rmqcluster.cluster.core.workload.sample import ClientRefusal, RefusalCause
from rmqcluster.cluster.status.warnings import covers_queues
from rmqcluster.cluster.store import codec, workload
from tests.cluster.workload.simulated_workload import CLIENT, HOUR, MINUTE, Watched, idle, sample

C = RefusalCause
REFUSED = WarningKind.REFUSED
AWAY = frozenset({"rabbit@b"})


def refusing(cause=C.LOGIN, count=5, client=CLIENT, operation="", reason="", **parts):
    return sample({"refusals": (ClientRefusal(cause, client, count, "shop", operation, reason),)}, **parts)


def watching(taken):
    return Watched().run(lambda _: taken, 4 * MINUTE)


def stored(report):
    return json.loads(codec.sign("key", report, None, Secret("cookie")))


@pytest.mark.parametrize(
    ("cause", "operation", "reason", "fault", "advice"),
    [
        (C.LOGIN, "", "invalid credentials", "log in", "present password"),
        (C.UNKNOWN_LOGIN, "", "", "no account", "user name"),
        (C.ACCESS_REFUSED, "queue.declare", "refused for user", "403", "vhost of its own"),
        (C.ACCESS_REFUSED, "basic.consume", "queue in exclusive use", "403", "standby"),
        (C.RESOURCE_LOCKED, "queue.declare", "no exclusive access", "405", "own queue name"),
        (C.RESOURCE_LOCKED, "basic.get", "single active consumer", "405", "reason says"),
        (C.PRECONDITION_FAILED, "queue.declare", "inequivalent arg", "406", "passively"),
        (C.PRECONDITION_FAILED, "basic.ack", "unknown delivery tag", "for basic.ack", "once"),
        (C.PRECONDITION_FAILED, "none", "timed out", "PRECONDITION_FAILED:", "reason says"),
        (C.NOT_IMPLEMENTED, "basic.consume", "no global qos", "540", "global_qos = false"),
        (C.INTERNAL_ERROR, "queue.declare", "transient_nonexcl_queues", "541", "TRANSIENT_QUEUES"),
        (C.INTERNAL_ERROR, "queue.declare", "timeout", "541", "a broker's"),
    ],
)
def test_each_cause_has_its_reason_and_remedy(cause, operation, reason, fault, advice):
    [warning] = watching(refusing(cause, operation=operation, reason=reason)).report.warnings
    assert fault in warning.text
    assert reason in warning.culprit
    assert advice in warning.remedy[0].text


NORMAL = {
    "now and then": lambda t: idle(t) if t % (5 * MINUTE) else refusing(),
    "until a dead connection is noticed": lambda t: refusing(C.RESOURCE_LOCKED) if t < 3 * MINUTE else idle(t),
    "two bursts": lambda t: refusing(count=500) if t in (0, 15, 180, 195) else idle(t),
    "a few tries by hand": lambda t: refusing(count=1) if t in range(0, 9 * MINUTE, MINUTE) else idle(t),
    "a change and its wake": lambda t: refusing(is_changing=t < 20 * MINUTE) if t < 22 * MINUTE else idle(t),
    "a lost member's queue": lambda t: refusing(C.RESOURCE_LOCKED, down=AWAY),
    "a frozen member": lambda t: refusing(C.INTERNAL_ERROR, silent=AWAY),
    "our mover": lambda t: refusing(client=Client(f"{MOVER_ACCOUNT}1-a")),
}


@pytest.mark.parametrize("case", NORMAL)
def test_it_raises_none(case):
    assert Watched().run(NORMAL[case], HOUR).began == []


def test_a_client_that_backs_off_is_named_even_while_a_member_is_down():
    watched = Watched().run(lambda t: idle(t) if t % (2 * MINUTE) else refusing(count=1, down=AWAY), HOUR)
    assert ([at for at, _ in watched.began], watched.ended) == ([18 * MINUTE], [])


def test_a_change_ends_no_warning_and_another_cause_prolongs_none():
    watched = watching(refusing()).run(lambda _: refusing(is_changing=True), 10 * MINUTE)
    assert watched.ended == []
    assert watched.run(lambda t: idle(t) if t % MINUTE else refusing(C.ACCESS_REFUSED, 1), 4 * MINUTE).ended


def test_the_members_counts_add_up_and_the_commonest_cause_is_shown():
    members = (*refusing(C.ACCESS_REFUSED, 3).members, *2 * refusing(count=2).members)
    [warning] = watching(replace(sample(), members=members)).report.warnings
    assert "log in to its account: at least 64 times" in warning.text


def test_a_reason_is_printable():
    [warning] = watching(refusing(reason="a\nb\x1b[2J")).report.warnings
    assert warning.culprit.endswith(r"a b\x1b[2J")


@pytest.mark.parametrize("taken", [refusing(is_changing=True), sample({"refusals": None})])
def test_what_is_not_checked_is_not_counted(taken):
    report = watching(taken).report
    assert (report.count(REFUSED), covers_queues(report)) == (None, True)
    assert workload.read(stored(report)) == report
