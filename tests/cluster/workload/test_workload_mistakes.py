"""Each mistake raises one warning in time, which lasts exactly as long as its cause is known to."""

import json
import re
import shlex
from dataclasses import replace

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.definitions import reading
from rmqcluster.broker.definitions.mistakes import mistakes
from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.queues.helpers import helper_name
from rmqcluster.cluster.core.workload import intended
from rmqcluster.cluster.core.workload.report import LimitUsage, SubjectType, WarningKind
from rmqcluster.cluster.core.workload.sample import (
    ClientRefusal,
    ClientSample,
    ClientShare,
    DownLink,
    DroppingExchange,
    Footprint,
    LimitSample,
    LimitScope,
    MessageHolder,
    PolicySample,
    RefusalCause,
)
from rmqcluster.cluster.status.format import clock
from rmqcluster.cluster.status.warnings import since_words
from rmqcluster.cluster.store import codec, workload
from rmqcluster.cluster.workload.judge import WARNINGS_OF_A_KIND, Author
from rmqcluster.cluster.workload.series import Series
from tests.cluster.workload.simulated_workload import (
    BY_CLIENT,
    CLIENT,
    EPOCH,
    GIB,
    HOUR,
    LOG_LIMIT,
    MIB,
    MINUTE,
    NODE,
    Watched,
    idle,
    queue,
    sample,
    with_queue,
)

K = WarningKind


def filling_disk(t, rate=2 * MIB, room=8 * GIB, **fields):
    log = rate * t % LOG_LIMIT
    footprints = (Footprint("shop", "archive", 50 * GIB), Footprint("shop", "orders", rate * t, rate))
    member = {"disk_free": 2 * GIB + room - rate * t, "log_bytes": log, "live_bytes": log, "footprints": footprints}
    return sample(member, queues=(queue(**fields or {"ready": 50, "publishers": BY_CLIENT}),))


def filling_memory(t):
    member = {"memory_used": 200 * MIB + t * MIB // 4, "most_channels": BY_CLIENT}
    return sample(member)


def growing(t, **fields):
    return with_queue(ready=100 + 5 * t, publishers=BY_CLIENT, **fields)


def holding(t, silent=None, **fields):
    return with_queue(
        unacknowledged=3, holders=(MessageHolder("7", CLIENT, 3, t, t if silent is None else silent),), **fields
    )


def looping(**fields):
    return with_queue(unacknowledged=1, redeliver_rate=5, redelivered_to=BY_CLIENT, **fields)


def dropping(_t):
    innocent = queue("flaky", delivery_limit=20, deliver_rate=400, redeliver_rate=200, ack_rate=200, deliveries=1)
    guilty = queue(delivery_limit=3, deliver_rate=4, redeliver_rate=3, redelivered_to=BY_CLIENT)
    return sample({"dropped_at_limit": 15}, queues=(innocent, guilty))


def of_client(**fields):
    names = dict.fromkeys(fields, CLIENT.connection)
    return sample(clients=(ClientSample(CLIENT.account, CLIENT.address, main_connections=names, **fields),))


def near_limit(used):
    return (LimitSample(LimitScope.ACCOUNT, CLIENT.account, "connections", used, 256, (ClientShare(CLIENT, used),)),)


# The kind, the subject's name, the documented threshold, and the workload.
MISTAKES = {
    "disk": (K.ALARM, "disk", 15 * MINUTE, filling_disk),
    "memory": (K.ALARM, "memory", 15 * MINUTE, filling_memory),
    "no consumer": (K.BACKLOG, "orders", 15 * MINUTE, growing),
    "slow consumer": (K.BACKLOG, "orders", 15 * MINUTE, lambda t: growing(t + t % 45 * 2, consumers=1, ack_rate=2)),
    "bursts": (K.BACKLOG, "orders", HOUR, lambda t: growing(t // 600 * 600)),
    "no acknowledgement": (K.UNACKNOWLEDGED, "orders", 15 * MINUTE, holding),
    "one forgotten message": (K.UNACKNOWLEDGED, "orders", 15 * MINUTE, lambda t: holding(t, 0, disk_bytes=2 * GIB)),
    "poison alone": (K.REDELIVERY, "orders", 3 * MINUTE, lambda t: looping(type="classic")),
    "poison among work": (K.REDELIVERY, "orders", 3 * MINUTE, lambda t: looping(ack_rate=500, deliveries=20 + t)),
    "the same, classic": (
        K.REDELIVERY,
        "orders",
        3 * MINUTE,
        lambda t: looping(type="classic", ack_rate=500, lowest_moves=3),
    ),
    "nack on 4.3": (K.REDELIVERY, "orders", 3 * MINUTE, lambda t: looping(delivery_limit=20, deliveries=30 + t)),
    "unroutable": (
        K.DROPPED,
        "events",
        0,
        lambda t: sample(exchanges=(DroppingExchange("shop", "events", 1, True, BY_CLIENT),)),
    ),
    "delivery limit": (K.DROPPED, "orders", 0, dropping),
    "channel leak": (
        K.CONNECTIONS,
        CLIENT.account,
        15 * MINUTE,
        lambda t: of_client(channels=1 + 2 * t, channel_rate=2),
    ),
    "churn": (K.CONNECTIONS, CLIENT.account, 5 * MINUTE, lambda t: of_client(connect_rate=2)),
    "limit": (K.CONNECTIONS, CLIENT.account, MINUTE, lambda t: sample(limits=near_limit(205))),
    "shovel": (
        K.LINK,
        "out",
        2 * MINUTE,
        lambda t: sample(links=(DownLink(SubjectType.SHOVEL, "shop", "out", "NOT_ALLOWED", CLIENT.account),)),
    ),
    "wrong password": (
        K.REFUSED,
        CLIENT.account,
        3 * MINUTE,
        lambda t: sample({"refusals": (ClientRefusal(RefusalCause.LOGIN, CLIENT, 3, reason=CLIENT.account),)}),
    ),
    "descriptors": (
        K.RESOURCES,
        "file descriptors",
        30,
        lambda t: sample({"descriptors": LimitUsage(800, 1000), "most_connections": BY_CLIENT}),
    ),
}
each_mistake = pytest.mark.parametrize("mistake", MISTAKES)


def raised(mistake, step=15):
    *_, threshold, samples = MISTAKES[mistake]
    return Watched(step).run(samples, threshold + 2 * MINUTE), samples


def through_redis(report):
    cookie = Secret("cookie")
    return codec.open_signed(
        "key", codec.sign("key", report, None, cookie), cookie, workload.read, (), workload.BYTES_MAX
    ).value


@pytest.mark.ci
@each_mistake
@pytest.mark.parametrize("step", [15, 30])
def test_it_is_named_once_within_two_minutes_of_its_threshold_and_ends_with_its_cause(mistake, step):
    kind, name, threshold, _ = MISTAKES[mistake]
    watched, samples = raised(mistake, step)
    [(at, warning)] = watched.began
    assert (warning.kind, warning.subject.name) == (kind, name)
    assert at >= threshold
    assert CLIENT.account in warning.culprit

    assert watched.run(samples, 20 * MINUTE).ended == []
    watched.run(idle, 6 * MINUTE)
    assert (len(watched.began), [ended.id for _, ended in watched.ended]) == (1, [warning.id])


@pytest.mark.ci
@each_mistake
def test_new_lease_holders_neither_repeat_nor_end_it(mistake):
    watched, samples = raised(mistake)
    for _ in range(3):
        assert through_redis(watched.report) == watched.report
        watched.report, watched.series = through_redis(watched.report), Series()
        watched.run(samples, 7 * MINUTE)
    assert (len(watched.began), watched.ended) == (1, [])
    remedy = watched.report.warnings[0].remedy
    assert len(set(remedy)) == len(remedy)


@pytest.mark.ci
@each_mistake
def test_it_does_not_end_while_a_member_is_silent(mistake):
    watched, _ = raised(mistake)
    watched.run(lambda _: sample(silent=frozenset({"rabbit@b"})), 20 * MINUTE)
    assert [warning.confirmed for warning in watched.report.warnings] == [False]
    assert {watched.report.count(kind) for kind in K} == {1, None}


@pytest.mark.parametrize(
    ("mistake", "blind"),
    [
        ("no consumer", with_queue(is_uncounted=True)),
        ("no consumer", sample(omitted_queues=1)),
        ("no acknowledgement", with_queue(unacknowledged=3, is_unprobed=True)),
        ("unroutable", sample({"counts_messages": False})),
        ("churn", sample({"seconds": None})),
        ("wrong password", sample({"refusals": None})),
        ("shovel", sample({"unread": frozenset({"links"})})),
        ("disk", sample({"disk_free": None})),
        ("disk", sample({"node": "rabbit@b"}, down=frozenset({NODE}))),
        ("descriptors", sample({"descriptors": None})),
    ],
)
def test_what_cannot_be_observed_is_unknown(mistake, blind):
    watched, _ = raised(mistake)
    [warning] = watched.run(lambda _: blind, 10 * MINUTE).report.warnings
    assert not warning.confirmed
    assert any(warning.kind in gap.kinds for gap in watched.report.unchecked)


@each_mistake
def test_the_anonymous_report_names_no_client(mistake):
    assert not re.search("canary|10.9.8.7", repr(raised(mistake)[0].report.anonymous()))


@each_mistake
def test_its_rows_fit_the_definitions_and_its_mark_ends_it(mistake):
    watched, samples = raised(mistake)
    [warning] = watched.report.warnings
    document = {
        "vhosts": [{"name": "shop"}],
        "queues": [{"vhost": "shop", "name": "QUEUE", "durable": True}],
        "exchanges": [{"vhost": "shop", "name": "events", "type": "topic", "durable": True}],
    }
    for step in (step for step in warning.remedy if step.row):
        document.setdefault(re.search(r'"(\w+)"', step.text)[1], []).append(json.loads(step.row))
    marks = [row["value"] for row in reading.check(document).get("global_parameters", [])]
    assert [*mistakes(document, "3.13.7"), *mistakes(document, "4.3.6")] == []
    mark = marks[0] if marks else {warning.kind: {"*": ["*"]}}
    watched.run(lambda t: replace(samples(t), intended=mark), 15)
    assert bool(watched.ended) == (warning.kind not in (K.ALARM, K.RESOURCES))


@pytest.mark.parametrize(
    "mark",
    [
        [],
        "all",
        {"backlogs": {"*": ["*"]}},
        {"backlog": ["*"]},
        {"alarm": {"*": ["*"]}},
        {"connections": {"shop": ["a"]}},
        {"refused": {"shop": ["a"]}},
    ],
)
def test_a_malformed_mark_is_refused_and_hides_nothing(mark):
    assert not intended.is_well_formed(mark)
    assert Watched().run(lambda t: replace(growing(t), intended=mark), 17 * MINUTE).began


@pytest.mark.parametrize(
    ("rate", "room"), [(MIB // 2, 300 * MIB), (2 * MIB, 1500 * MIB), (MIB, 4 * GIB), (MIB // 4, 10 * GIB)]
)
def test_a_forecast_comes_early_and_blames_the_queue_that_grows(rate, room):
    watched = Watched()
    while not watched.began:
        watched.run(lambda t: filling_disk(t, rate, room), 15)
    [(at, warning)] = watched.began
    last_flush = (room - 1) // LOG_LIMIT * LOG_LIMIT or room  # its copy of the log does not fit
    for truth in (last_flush / rate - at, room / rate - at):
        assert truth > 5 * MINUTE
        assert watched.report.members[0].disk.alarm_seconds == pytest.approx(truth, rel=1 / 3)
    assert [subject.name for subject in warning.queues] == ["orders"]


@pytest.mark.parametrize(("room", "is_named"), [(450 * MIB, True), (600 * MIB, False)])
def test_a_backlog_in_memory_is_named_early_if_the_flush_comes_too_late(room, is_named):
    def unflushed(t):
        sizes = dict.fromkeys(("log_bytes", "live_bytes", "unflushed_memory"), t * MIB)
        return sample({**sizes, "memory_used": (200 + t) * MIB, "memory_limit": 200 * MIB + room})

    assert bool(Watched().run(unflushed, 3 * MINUTE).began) == is_named


@pytest.mark.parametrize("leader", ["", "rabbit@former"])
def test_a_drop_is_blamed_on_its_queue_before_a_new_leader_has_reported(leader):
    moved = replace(dropping(0), queues=(replace(dropping(0).queues[1], leader=leader),))
    assert [warning.subject.name for _, warning in Watched().run(lambda _: moved, 15).began] == ["orders"]


def test_a_warning_whose_cause_has_stopped_says_when_it_ends():
    watched, samples = raised("poison alone")
    assert watched.run(idle, 2 * MINUTE).run(samples, 15).report.warnings[0].ends_at is None
    [warning] = watched.run(idle, 105).report.warnings
    [(at, _)] = watched.run(idle, 5 * MINUTE).ended
    assert warning.ends_at == EPOCH + at
    assert f"ends by {clock(EPOCH + at)}" in since_words(warning)


def is_ever_shown_as_stopped(watched, samples, seconds):
    assert watched.report.warnings
    reports = (watched.run(samples, watched.step).report for _ in range(seconds // watched.step))
    return any("has stopped" in since_words(warning) for report in reports for warning in report.warnings)


@each_mistake
def test_one_quiet_sample_is_not_shown_as_stopped(mistake):
    assert not is_ever_shown_as_stopped(raised(mistake, 30)[0], idle, 30)


def test_a_backlog_whose_count_lags_is_not_shown_as_stopped():
    def counted_every_five_seconds(t):
        return with_queue(ready=100 + 14 * (t - t % 5))

    watched = Watched(2, Author(NODE, patience=0.1)).run(counted_every_five_seconds, 2 * MINUTE)
    assert not is_ever_shown_as_stopped(watched, counted_every_five_seconds, MINUTE)


@pytest.mark.parametrize("mistake", ["slow consumer", "bursts"])
def test_uneven_growth_is_not_shown_as_stopped(mistake):
    assert not is_ever_shown_as_stopped(*raised(mistake), 20 * MINUTE)


@pytest.mark.parametrize("mistake", ["no consumer", "channel leak"])
@pytest.mark.parametrize("grows", [True, False])
def test_below_its_peak_it_is_shown_as_stopped_unless_it_grows_again(mistake, grows):
    watched, samples = raised(mistake)
    fell_at = watched.now
    later = (lambda t: samples(t - fell_at)) if grows else (lambda _: replace(samples(0), clients=()))
    assert is_ever_shown_as_stopped(watched, later, 5 * MINUTE) != grows


@pytest.mark.parametrize("dip", [0, 100])
def test_a_backlog_that_grows_again_below_its_peak_stays_one_warning(dip):
    watched = Watched().run(growing, HOUR)
    watched.run(lambda t: growing(t - HOUR + (dip if t % 60 else 0)), 30 * MINUTE)
    assert (len(watched.began), watched.ended) == (1, [])

    assert watched.run(lambda t: growing(600 + t % 60), 6 * MINUTE).ended


def test_a_misspelt_kind_is_named():
    [problem] = mistakes({"global_parameters": [{"name": intended.PARAMETER, "value": {"redelivry": {}}}]})
    assert "redelivry" in problem


def test_a_pinned_log_is_blamed_on_the_holder_and_not_on_the_publisher():
    def pinned(t):
        publishers = (ClientShare(replace(CLIENT, account="innocent"), 9),)
        holders = (MessageHolder("7", CLIENT, 1, t, t),)
        return filling_disk(
            t, room=GIB, unacknowledged=1, publish_rate=9, ack_rate=9, publishers=publishers, holders=holders
        )

    [(_, warning)] = Watched().run(pinned, 4 * MINUTE).began
    assert warning.clients == (CLIENT,)


def test_a_raised_alarm_names_the_largest_queue_until_it_clears():
    watched = Watched().run(lambda _: filling_disk(0, room=0), HOUR)
    assert [warning.queues[0].name for _, warning in watched.began] == ["archive"]
    assert not watched.ended


def test_a_work_queue_with_a_ttl_is_no_delay_queue_when_its_consumer_dies():
    watched = Watched().run(lambda _: with_queue(has_ttl=True, dead_letters=True, consumers=1, ack_rate=5), 5 * MINUTE)
    assert watched.run(lambda t: growing(t, has_ttl=True, dead_letters=True), 17 * MINUTE).began


def test_a_backlog_that_is_being_worked_off_ends_and_is_not_raised_again():
    watched = Watched().run(growing, 2 * HOUR)
    watched.run(lambda t: growing(2 * HOUR - (t - 2 * HOUR) // 4 + t % 30), HOUR)
    [(at, _)] = watched.ended
    assert at < 2 * HOUR + 6 * MINUTE
    assert len(watched.began) == 1


def test_a_holder_is_still_known_after_its_queue_has_a_new_leader():
    watched, _ = raised("no acknowledgement")
    moved_at = watched.run(idle, 30).now
    assert watched.run(lambda t: holding(t - moved_at), 10 * MINUTE).ended == []


def test_a_leak_that_reaches_the_limit_stays_one_warning():
    def leaking(t):
        count = min(256, 1 + t // 10)
        return replace(of_client(connections=count), limits=near_limit(count))

    watched = Watched().run(leaking, 2 * HOUR)
    assert (len(watched.began), watched.ended) == (1, [])
    assert "256 of at most 256" in watched.report.warnings[0].text


@pytest.mark.parametrize("measure", ["connections", "channels"])
def test_a_leak_that_grows_again_below_its_peak_stays_one_warning(measure):
    watched = Watched().run(lambda t: of_client(**{measure: 1 + t // 10}), HOUR)
    watched.run(lambda t: of_client(**{measure: 1 + (t - HOUR) // 10}), 30 * MINUTE)
    assert (len(watched.began), watched.ended) == (1, [])
    assert watched.report.warnings[0].follow_up.peak < 200

    assert watched.run(lambda t: of_client(**{measure: 20 + t % 60}), 6 * MINUTE).ended


def test_a_policy_keeps_what_the_present_one_says():
    present = PolicySample("shop", "all", 7, {"dead-letter-exchange": "dlx"})
    watched = Watched().run(lambda t: replace(growing(t, policy="all"), policies=(present,)), 17 * MINUTE)
    row = json.loads(watched.report.warnings[0].remedy[1].row)
    assert (row["priority"], row["definition"]["dead-letter-exchange"]) == (8, "dlx")


@pytest.mark.parametrize("name", ["--yes", "a'; rm -rf $HOME #", "(.*|[", "größe ✓"])
def test_a_name_stays_a_name_in_commands_and_patterns(name):
    member = {"disk_free": 2 * GIB, "footprints": (Footprint("shop", name, GIB),)}
    full = sample(member, queues=(queue(name, ready=1000),))
    _, export, policy, _ = Watched().run(lambda _: full, MINUTE).report.warnings[0].remedy
    assert shlex.split(export.command)[-3:] == ["--", name, "backlog.jsonl"]
    assert [text for text in (name, f"{name}x", "x") if re.search(json.loads(policy.row)["pattern"], text)] == [name]


def test_a_flood_of_warnings_with_unprintable_names_is_bounded_and_printable():
    def flood(t):
        return sample(queues=tuple(queue(f"{number}\n" + "\x1b" * 250, ready=100 + t) for number in range(40)))

    report = Watched().run(flood, 17 * MINUTE).report
    assert (len({warning.id for warning in report.warnings}), report.omitted) == (WARNINGS_OF_A_KIND, 30)
    assert all((warning.text + step.row).isprintable() for warning in report.warnings for step in warning.remedy)
    assert through_redis(report) == report


def test_plain_hosts_apply_a_row_with_their_own_command():
    report = Watched(author=Author(NODE, ClusterKind.HOSTS)).run(growing, 17 * MINUTE).report
    assert report.warnings[0].remedy[-1].command == "provision"


def test_a_kind_of_a_later_release_hides_no_other():
    report = raised("churn")[0].report
    later = replace(report, warnings=(replace(report.warnings[0], kind="later"), *report.warnings))
    assert through_redis(later) == report


@pytest.mark.parametrize("mistake", ["disk", "no consumer", "shovel"])
def test_a_queue_that_a_conversion_left_behind_hides_nothing(mistake):
    kind, _, threshold, samples = MISTAKES[mistake]

    def with_leftover(t):
        return replace(samples(t), queues=(*samples(t).queues, queue(helper_name("old"), ready=5)))

    assert Watched().run(with_leftover, threshold + 2 * MINUTE).report.count(kind) == 1


def test_an_application_may_name_its_connection_as_our_workers_do():
    client = ClientSample("shop", "10.0.0.1", connect_rate=3, main_connections={"connect_rate": "offers"})
    assert Watched().run(lambda _: sample(clients=(client,)), 7 * MINUTE).began


def test_intended_churn_does_not_hide_the_limit():
    churning = replace(of_client(connect_rate=2), intended={"connections": {"*": [CLIENT.account]}})
    watched = Watched().run(lambda _: replace(churning, limits=near_limit(250)), 10 * MINUTE)
    [(_, warning)] = watched.began
    assert ("250 of at most 256" in warning.text, watched.ended) == (True, [])
    assert watched.run(lambda _: churning, 3 * MINUTE).report.warnings == ()


@pytest.mark.parametrize("scope", [LimitScope.VHOST, LimitScope.MEMBER])
@pytest.mark.parametrize("turn_seconds", [15, 5 * MINUTE])
def test_a_shared_limit_is_one_warning_whoever_uses_most_of_it(scope, turn_seconds):
    def crowded(t):
        largest = ClientShare(replace(CLIENT, account=f"app{t // turn_seconds % 2}"), 46)
        return sample(limits=(LimitSample(scope, "shop", "connections", 90, 100, (largest,)),))

    watched = Watched().run(crowded, 10 * MINUTE)
    assert (len(watched.began), watched.ended) == (1, [])
    [warning] = watched.report.warnings
    assert warning.clients[0].account == "app1"
    mark = json.loads(warning.remedy[-2].row)["value"]
    assert intended.is_well_formed(mark)
    assert watched.run(lambda t: replace(crowded(t), intended=mark), 15).ended
