"""What can be changed over HTTP, and by whom: the same records as from the command line, behind the same guards."""

import json
from dataclasses import replace

import pytest

from rmqcluster.cluster.core.operations import OperationKind, deadline_seconds
from rmqcluster.supervisor.api.answers import Reach, Request
from rmqcluster.supervisor.api.routes import ROUTES, answer
from tests.support.builders.scenes import TOKEN, Redis, context, post, snapshot, store

B = "rabbit@b"
VERBS = {path: f"{path}?node=b" if path in ("/drain", "/revive") else path for path in ROUTES if ROUTES[path].changes}
OPERATIONS = [
    ("/drain?node=b", OperationKind.DRAIN, B, B, None),
    ("/revive?node=rabbit%40b", OperationKind.REVIVE, B, B, None),
    ("/failover?to=b", OperationKind.FAILOVER, "", "", B),
    ("/failover", OperationKind.FAILOVER, "", "", None),
    ("/rebalance", OperationKind.REBALANCE, "", "", None),
]
REFUSED_TOKENS = [
    {},
    {"authorization": TOKEN},
    {"authorization": f"Basic {TOKEN}"},
    {"authorization": f"Bearer {TOKEN}x"},
    {"authorization": f"Bearer {TOKEN[:-1]}"},
    {"authorization": "Bearer "},
    {"authorization": "Bearer \xe4"},
]


def nothing_was_written(redis: Redis) -> bool:
    return not redis.state.values and not redis.state.events


@pytest.mark.parametrize(("path", "kind", "subject", "executor", "target"), OPERATIONS)
def test_a_request_writes_the_record_of_the_command(
    path: str, kind: OperationKind, subject: str, executor: str, target: str | None
) -> None:
    """202 with its id, who carries it out and what follows; the record is the one that the command line writes."""
    redis = Redis()
    found = post(path, redis)
    told, written = json.loads(found.body), redis.read_operation()

    assert found.status == 202
    assert written is not None
    assert (written.kind, written.subject, written.executor, written.target) == (kind, subject, executor, target)
    assert written.seconds == deadline_seconds(kind, context(None).settings.policy)
    assert (told["operation"], told["outcome"], told["by"]) == (written.id, "asked", written.by)
    assert written.by == "operator over HTTP from 10.0.0.7"
    assert any("It is carried out by the " in line for line in told["follows"])


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("/failover?to=a", "rabbit@a is already the master"),
        ("/drain?node=c", "without rabbit@c only 1 of 3 members would serve"),
        ("/revive?node=b", "the supervisor of rabbit@b does not report to Redis"),
    ],
)
def test_a_guard_refuses_in_its_own_words(path: str, words: str) -> None:
    """409, and nothing is written."""
    redis = Redis()
    alone = {node: said for node, said in store().announcements.items() if node != B}
    redis.view = replace(store(), announcements=alone)
    found = post(path, redis)

    assert (found.status, nothing_was_written(redis)) == (409, True)
    assert words in found.body
    assert "Nothing was changed" in found.body


def test_the_second_request_is_told_who_is_busy() -> None:
    """One operation at a time, by HTTP or the command line."""
    redis = Redis()
    post("/rebalance", redis)
    found = post("/drain?node=b", redis)

    assert found.status == 409
    assert "busy: rebalance (by operator over HTTP from 10.0.0.7) since" in found.body


def test_maintenance_that_lasts_is_not_requested_again() -> None:
    """200: a script that is run again goes on."""
    redis = Redis()
    drained = {B: replace(store().announcements[B], drained=True)}
    redis.view = replace(store(), announcements=store().announcements | drained)
    found = post("/drain?node=b", redis)

    assert (found.status, nothing_was_written(redis)) == (200, True)
    assert json.loads(found.body)["text"] == "nothing to do: rabbit@b is already in maintenance"


def test_a_pause_ends_by_itself_or_by_resume() -> None:
    """The status shows who paused until when, and why; both are in the history."""
    redis = Redis()
    told = json.loads(post("/pause?for=90&why=the%20switch", redis).body)

    assert told["seconds"] == 90
    assert told["paused"] == redis.snapshot().paused
    assert told["paused"].endswith("by operator over HTTP from 10.0.0.7: the switch")
    assert json.loads(post("/resume", redis).body) == {"resumed": True, "was": told["paused"]}
    assert json.loads(post("/resume", redis).body) == {"resumed": False, "was": None}
    assert [one.kind for one in redis.recent_events(9)] == ["pause", "resume"]


@pytest.mark.parametrize(
    ("path", "status", "words"),
    [
        ("/drain", 400, "node is missing: the member"),
        ("/drain?node=", 400, "node must have 1 to 200 characters"),
        ("/drain?node=b&node=c", 400, "given twice"),
        ("/drain?node=b&wait=1", 400, "wait is no parameter"),
        ("/drain?node=%ff", 400, ""),
        ("/drain?node=nobody%1b", 404, "known: rabbit@a, rabbit@b, rabbit@c"),
        ("/failover?to=nobody", 404, "matches no known node"),
        ("/pause?for=0", 400, "for must be a whole number from 1 to 604800"),
        ("/pause?for=604801", 400, "from 1 to 604800"),
        ("/pause?for=1h", 400, "from 1 to 604800"),
    ],
)
def test_what_cannot_be_meant_is_refused(path: str, status: int, words: str) -> None:
    """With what is wrong and what is right; what was sent is escaped."""
    redis = Redis()
    found = post(path, redis)

    assert (found.status, nothing_was_written(redis)) == (status, True)
    assert words in found.body
    assert "\x1b" not in found.body


@pytest.mark.parametrize("path", VERBS.values())
@pytest.mark.parametrize("headers", REFUSED_TOKENS, ids=str)
def test_nothing_is_changed_without_the_token(path: str, headers: dict[str, str]) -> None:
    """401 on every route that changes something, before anything else is looked at."""
    redis = Redis()
    found = post(path, redis, **{"host": "a", **headers})

    assert (found.status, nothing_was_written(redis)) == (401, True)
    assert ("WWW-Authenticate", "Bearer") in found.headers


@pytest.mark.parametrize("path", VERBS.values())
def test_without_a_configured_token_nothing_can_be_changed(path: str) -> None:
    """403 with the setting that is missing, whatever is sent."""
    where, _, query = path.partition("?")
    redis, headers = Redis(), {"authorization": "Bearer "}
    here = context(snapshot())
    here = replace(here, settings=replace(here.settings, http_token=None), reach=Reach(redis))
    found = answer(Request("POST", where, query, headers), here)

    assert (found.status, nothing_was_written(redis)) == (403, True)
    assert "RMQCLUSTER_HTTP_TOKEN" in found.body


@pytest.mark.parametrize("path", VERBS.values())
@pytest.mark.parametrize("origin", ["https://evil.example", "null", "http://a:15680.evil.example", "http://["])
def test_no_page_of_another_origin_changes_anything(path: str, origin: str) -> None:
    """Not even one that knows the token; a page of this member may, and what is no browser names no origin."""
    redis, good = Redis(), {"host": "a:15680", "authorization": f"Bearer {TOKEN}"}

    assert post(path, redis, **good, origin=origin).status == 403
    assert nothing_was_written(redis)
    assert post(path, redis, **good, origin="http://a:15680").status in (200, 202)


@pytest.mark.parametrize("path", VERBS.values())
def test_without_redis_nothing_is_requested(path: str) -> None:
    """503: there is no second way around the guards. The same while the supervisor starts."""
    redis = Redis()
    redis.state.available = False
    started = post(path, redis)
    where, _, query = path.partition("?")
    starts = answer(Request("POST", where, query, {"authorization": f"Bearer {TOKEN}"}), context(None))

    assert (started.status, starts.status) == (503, 503)
    assert "Brokers serve on" in started.body
    assert starts.body.startswith("starting")


def test_the_token_is_in_no_representation() -> None:
    """What is printed of a request or of the settings by mistake has no secret."""
    request = Request("POST", "/drain", headers={"authorization": TOKEN})

    assert TOKEN not in repr([request, context(None).settings, replace(context(None), request=request)])
    assert TOKEN not in repr(post("/rebalance").body)
