"""The routes as a table: what each answers in each situation, and who may change something."""

import json
import re
from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.base.config.load import MASK, load
from rmqcluster.broker.admin.management import parse_disk
from rmqcluster.cluster.core.model import BrokerPhase, Decision, DiskReport, Lease, Marker, Stage, View
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.records import Counted, Event, Histogram, Past, Snapshot
from rmqcluster.cluster.core.remarks import Hold
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.supervisor.api.answers import Answer, Request
from rmqcluster.supervisor.api.routes import ROUTES, answer
from tests.support.builders.scenes import ALL, COOKIE, ME, NOW, TOKEN, context, post, snapshot, store

HELD = Decision(110, "held", state="held", held=Hold("foreign volume", "mount the right one"))
METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "CONNECT", "BREW")


def observed(**changes: Any) -> Snapshot:
    """A healthy member that also observes this."""
    return snapshot(observation=replace(snapshot().observation, **changes))


def get(path: str, shown: Snapshot | None, age_seconds: float = 0.1) -> Answer:
    return answer(Request("GET", path), context(shown, age_seconds=age_seconds))


@pytest.mark.parametrize(
    ("shown", "age_seconds", "status"),
    [
        (snapshot(), 0.1, 200),
        (snapshot(phase=BrokerPhase.STARTING, mutual=None, registered=False), 0.1, 200),
        (snapshot(decision=HELD, mutual=False, registered=False), 0.1, 200),
        (snapshot(store=None, registered=False), 0.1, 200),
        (snapshot(), 10.5, 503),
        (None, 9.0, 200),
        (None, 10.5, 503),
    ],
)
def test_livez_is_green_while_the_loop_turns(shown: Snapshot | None, age_seconds: float, status: int) -> None:
    """Waiting, booting, held, without Redis: alive. Only a loop that hangs is not."""
    assert get("/livez", shown, age_seconds).status == status


@pytest.mark.parametrize(
    ("shown", "age_seconds", "status", "reason"),
    [
        (snapshot(), 0.1, 200, "ready"),
        (snapshot(store=None, registered=False), 0.1, 200, "ready"),
        (snapshot(registered=False), 0.1, 503, "not registered yet"),
        (snapshot(mutual=None), 0.1, 503, "membership unknown"),
        (snapshot(mutual=False), 0.1, 503, "membership not confirmed"),
        (snapshot(phase=BrokerPhase.STARTING), 0.1, 503, "the broker is starting"),
        (snapshot(decision=HELD), 0.1, 503, "held: foreign volume"),
        (observed(drained=True), 0.1, 503, "in maintenance"),
        (observed(stop_asked_at=NOW), 0.1, 503, "stopping"),
        (snapshot(), 11.0, 503, "the loop is stuck"),
        (None, 0.1, 503, "starting"),
    ],
)
def test_readyz_only_for_a_proven_member(shown: Snapshot | None, age_seconds: float, status: int, reason: str) -> None:
    """Clients may come when the broker is up, mutual, and registered unless Redis is lost; else the body says why."""
    found = get("/readyz", shown, age_seconds)

    assert found.status == status
    assert reason in found.body


def test_status_is_the_contract_document() -> None:
    """/status is the same document as `status --json`, from this supervisor's own observation."""
    found = json.loads(get("/status", snapshot()).body)

    assert found["verdict"] == "healthy"
    assert found["redis"] == {"reachable": True, "last_contact_seconds": 0.1, "warnings": [], "trouble": "", "fix": ""}
    assert [row["node"] for row in found["members"]] == [ME, "rabbit@b", "rabbit@c"]


def test_disk_is_what_a_peer_understands() -> None:
    """/disk tells a supervisor that Redis tells nothing how new this disk is, and what it remembers of the others."""
    seen = snapshot()
    marker = Marker("id-1", Stage.MEMBER, 1, generations=(("rabbit@b", 7),))
    disk = replace(seen.observation.disk, marker=marker, generation=12)
    found = get("/disk", replace(seen, observation=replace(seen.observation, disk=disk))).body

    assert parse_disk(json.loads(found)) == DiskReport("id-1", 12, (("rabbit@b", 7),))
    assert parse_disk(json.loads(get("/disk", seen).body)) == DiskReport("id-1")
    assert get("/disk", None).status == 503


@pytest.mark.parametrize(
    "answer",
    [None, [], {}, {"generations": {"rabbit@b": -1}}, {"generations": {"rabbit@b": "7"}}, {"generations": [["a", 1]]}]
    + [{"generations": {}, "generation": wrong} for wrong in (True, 1.5, "7", 10**13)]
    + [{"generations": {}, "cluster_id": 5}],
)
def test_what_is_no_answer_about_a_disk_is_unknown(answer: object) -> None:
    """No type is guessed: a peer that answers something else was not heard."""
    with pytest.raises(BrokerUnavailable):
        parse_disk(answer)


def test_status_without_redis_knows_the_brokers() -> None:
    """Without Redis the document still says who runs, and since when Redis is silent."""
    shown = snapshot(store=None, store_since=NOW - 30.0, store_trouble="connection refused")
    found = json.loads(get("/status", shown).body)
    me = next(row for row in found["members"] if row["node"] == ME)

    assert found["verdict"] == "degraded"
    assert found["redis"]["reachable"] is False
    assert found["redis"]["last_contact_seconds"] == 30.1
    assert [row["running"] for row in found["members"]] == [True, True, True]
    assert (me["mutual"], me["registered"], me["http"]) == (True, None, "a:0")


def test_redis_that_was_never_there_has_no_last_contact() -> None:
    """Never heard is unknown, not zero."""
    found = json.loads(get("/status", snapshot(store=None)).body)

    assert found["redis"]["last_contact_seconds"] is None


def test_metrics_are_well_formed_and_omit_the_unknown() -> None:
    """Every line is a comment or a sample; an unknown value has no sample."""
    text = get("/metrics", snapshot(mutual=None)).body
    sample = re.compile(r'[a-z_]+(\{[a-z]+="([^"\\\n]|\\.)*"\})? -?[0-9.e+]+')

    assert all(line.startswith("# ") or sample.fullmatch(line) for line in text.splitlines())
    assert "\nrmqcluster_mutual" not in text
    assert 'rmqcluster_verdict{verdict="healthy"} 1' in text
    assert 'rmqcluster_member_running{node="rabbit@b"} 1' in text


def test_metrics_have_counters_and_histograms() -> None:
    """What never happened is 0, as it counts since the start; a bucket has all that took no longer."""
    seconds = Histogram((0.1, 1.0)).plus(0.1).plus(0.2).plus(5.0)
    counts = {(Counted.ELECTIONS, 0): 12_345_678, (Counted.REFUSALS, 747): 1}
    lines = get("/metrics", snapshot(counts=counts, redis_seconds=seconds)).body.splitlines()
    found = [line for line in lines if line.startswith("rmqcluster_redis_read_seconds")]

    assert "# TYPE rmqcluster_elections_total counter" in lines
    assert {"rmqcluster_elections_total 1.2345678e+07", "rmqcluster_removals_total 0.0"} <= set(lines)
    assert 'rmqcluster_refusals_total{rule="747"} 1.0' in lines
    assert "# TYPE rmqcluster_redis_read_seconds histogram" in lines
    assert [line.removeprefix("rmqcluster_redis_read_seconds") for line in found] == [
        *('_bucket{le="0.1"} 1.0', '_bucket{le="1"} 2.0', '_bucket{le="+Inf"} 3.0'),
        *("_count 3.0", "_sum 5.3"),
    ]


def test_operation_under_way_is_in_every_answer() -> None:
    """/status, the page and the metrics tell the one operation; it makes nothing less healthy."""
    operation = Operation("o", OperationKind.REBALANCE, "", "", "monitor rabbit@a", 3, 1_700_000_000.0, 120.0)
    read = replace(store(), operation=operation, operation_left_seconds=60.1, operation_age_seconds=59.9)
    shown = snapshot(store=read)
    found = json.loads(get("/status", shown).body)
    text = get("/metrics", shown).body

    assert found["verdict"] == "healthy"
    assert (found["operation"]["kind"], found["operation"]["seconds_left"]) == ("rebalance", 60.0)
    assert "<b>OPERATION</b> rebalance (by monitor rabbit@a) since 22:13:20Z" in get("/", shown).body
    assert "\nrmqcluster_operation_in_progress 1.0\n" in text
    assert 'rmqcluster_operation_seconds_left{kind="rebalance"} 60' in text
    assert "\nrmqcluster_operation_age_seconds 60.0\n" in text
    assert "\nrmqcluster_operation_in_progress 0.0\n" in get("/metrics", snapshot()).body
    assert "rmqcluster_operation_in_progress" not in get("/metrics", snapshot(store=None)).body


def test_the_supervisors_own_trouble_is_in_every_answer() -> None:
    """The health check stays green: restarting the container would cost a broker that serves."""
    shown = snapshot(trouble="a bug in its loop: KeyError (core/x.py:1)", bugs=7)
    found = json.loads(get("/status", shown).body)

    assert found["verdict"] == "degraded"
    assert found["reasons"] == ["rabbit@a has trouble: a bug in its loop: KeyError (core/x.py:1)"]
    assert "KeyError" in get("/", shown).body
    assert "\nrmqcluster_bugs 7.0\n" in get("/metrics", shown).body
    assert get("/livez", shown).status == 200


def test_lost_members_are_told_since_when_they_are_missed() -> None:
    """By the history; while Redis is silent, by its broker's word. Its disk knows where each was last seen."""
    seen = snapshot(store=replace(store(), announcements={}, heartbeats={}), view=View(ALL, frozenset({ME})))
    seen = replace(
        seen, said=replace(seen.said, hosts=(f"rabbit@b manager2:{'x' * 25}",)), past=Past({"rabbit@b": 40.0})
    )
    blind = replace(
        seen,
        observation=replace(
            seen.observation, store=None, missed_since={"rabbit@b": NOW - 41.0, "rabbit@c": NOW - 20.0}
        ),
    )

    assert "rabbit@b LOST 40s (host manager2): no heartbeat" in get("/status", seen).body
    assert "<b>UNAVAILABLE</b> 20s" in get("/", blind).body


def test_only_the_lease_holder_counts_queues() -> None:
    """Its look is the newest; what another member saw when it held the lease is no sample."""
    queue = QueueFacts("/", "tasks", QueueKind.QUORUM, members=ALL, online=frozenset({ME}))
    seen = snapshot()
    looked = replace(seen.observation, queues=QueueReport((queue,), ALL, ALL))
    texts = [
        get("/metrics", replace(seen, observation=replace(looked, store=replace(store(), lease=lease)))).body
        for lease in (Lease(ME, "i", 3), Lease("rabbit@b", "other", 3), None)
    ]

    assert "\nrmqcluster_queues_short_of_replicas 1.0\n" in texts[0]
    assert "\nrmqcluster_queues_leaderless 1.0\n" in texts[0]
    assert ["rmqcluster_queues" in text for text in texts] == [True, False, False]


@pytest.mark.parametrize("path", ROUTES)
@pytest.mark.parametrize("shown", [snapshot(), snapshot(decision=HELD), snapshot(store=None), None])
def test_no_route_tells_a_secret(path: str, shown: Snapshot | None) -> None:
    """Neither the cookie, from which all else comes, nor the token is in any answer."""
    found = repr([get(path, shown), post(path)])

    assert COOKIE not in found
    assert TOKEN not in found


@pytest.mark.parametrize("path", ROUTES)
def test_each_route_has_its_methods(path: str) -> None:
    """What only shows takes GET and HEAD, what changes something takes POST; anything else is a 405 that says so."""
    allowed = ("POST",) if ROUTES[path].changes else ("GET", "HEAD")
    for method in METHODS:
        found = answer(Request(method, path), context(snapshot()))

        assert (found.status == 405) is (method not in allowed)
        assert found.status != 405 or ("Allow", ", ".join(allowed)) in found.headers


def test_unknown_paths_are_404() -> None:
    """No redirect, no guess."""
    for path in ("/status/", "/STATUS", "//", "/nothing", "/..", ""):
        assert get(path, snapshot()).status == 404


def test_what_happened_is_told() -> None:
    """By /history, for programs."""
    events = (Event("rabbit@a", "master", "master <b>", 850, 3, at=1.0),)
    assert json.loads(get("/history", snapshot(events=events)).body)[0]["rule"] == 850
    assert json.loads(get("/history", None).body) == []


def test_config_shows_settings_and_masks_the_rest() -> None:
    """By their names, with defaults; whatever is not listed as harmless is masked, names of accounts too."""
    given = {
        "RABBITMQ_ERLANG_COOKIE": COOKIE,
        "RMQCLUSTER_SIZE": "5",
        "RMQCLUSTER_HTTP_TOKEN": TOKEN,
        "REDIS_URL": "redis://me:canary@h",
        "MQ_NODE7_WORKER": "canary-worker",
        "MQ_NODE7_PASS": "canary-password",
    }
    loaded = load(given, None, hostname="h")
    found = json.loads(answer(Request("GET", "/config"), replace(context(snapshot()), settings=loaded)).body)

    assert "canary" not in repr(found)
    assert {found[name] for name in given} == {"5", MASK}
    assert (found["RABBITMQ_NODENAME"], found["RMQCLUSTER_TTL_SECONDS"]) == ("rabbit@h", "3")
    assert found["REDIS_PASS"] is None


@pytest.mark.parametrize(
    ("phase", "is_registered", "status"),
    [("serving", True, 200), ("serving", False, 503), ("standby", True, 503), ("asking", True, 503), ("", True, 503)],
)
def test_a_load_balancer_gets_only_a_ready_member_of_the_serving_site(phase, is_registered, status):
    shown = snapshot(registered=is_registered)

    assert get("/serving", replace(shown, said=replace(shown.said, site_phase=phase))).status == status
