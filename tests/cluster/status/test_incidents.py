"""How the events of the history read as incidents."""

import random
import shlex
from dataclasses import replace

import click
import pytest

from rmqcluster.base.commands import Shell
from rmqcluster.cli.main import cli
from rmqcluster.cluster.core.history_days import in_order
from rmqcluster.cluster.core.queues.purges import LossKind
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.status.incidents.reading import read_incidents
from rmqcluster.cluster.status.incidents.text import incident_lines
from tests.support.builders.history_builder import (
    EVENING,
    OPERATOR,
    all_serve,
    away,
    command,
    event,
    loss,
    loss_event,
    note,
    operation,
    power_cut,
    restart_step,
    serves,
)
from tests.support.builders.remark_builder import NONSENSE
from tests.support.builders.rule_builder import A, B, C

RESTART = [*restart_step(1000, A), *restart_step(1020, B), *restart_step(1040, C), note(1060)]
WIPED_DISK = [
    away(500, C, "unseen", by=A),
    event(510, C, "start"),
    operation(515, f"monitor {A}", "replace", C, "replace"),
    event(517, A, "left", code=Code.LEFT, values=(C,)),
    event(521, C, "boot"),
    serves(540, C),
    event(550, A, "done", code=Code.REPAIR, operation="replace"),
]
NIGHT = [
    *power_cut(100, B),
    *WIPED_DISK,
    *RESTART,
    command(1062, "restart", "done", 63),
    loss_event(loss(2000)),
    operation(2500, f"monitor {A}", "rebalance", operation_id="rebalance"),
    event(2501, A, "done", operation="rebalance"),
    event(3000, A, "TakeLease"),
    event(3000.1, A, "RestoreRecord"),
]


def read(*events, now=9000, names_clients=True):
    return read_incidents(in_order([*all_serve(), *events]), EVENING + now, names_clients=names_clients)


def told(*events, **options):
    return [line for incident in read(*events, **options) for line in incident_lines(incident, Shell(option="--demo"))]


def test_a_night_reads_as_five_entries():
    assert told(*NIGHT) == [
        "2026-03-01 12:01:40Z  b crashed (20s)",
        "    Clients of b had to use another member for 20s.",
        "    b was started again, with its data.",
        "2026-03-01 12:08:20Z  c lost its disk (40s)",
        "    Clients of c had to use another member for 40s.",
        "    c joined again with a blank disk, to be filled from the other members' replicas.",
        "2026-03-01 12:16:39Z  ann@laptop restarted the members in turn (1m03s)",
        "    Clients of a, b and c had to use another member for 45s in all.",
        "    It finished.",
        "2026-03-01 12:33:20Z  shop purged 20,500 messages from the queue orders in /",
        "    DO to restore its messages: rmqcluster --demo restore --queue orders --vhost / --at 2026-03-01T12:33:20Z",
        "2026-03-01 12:50:00Z  Redis lost its contents",
        "    Clients were not affected.",
        "    The members rebuilt its contents from the brokers.",
    ]


def test_no_incident_depends_on_the_wording_of_its_events():
    notices = [
        event(4000, A, "warning", "backlog warning began: 7 wait", Code.WARNING, ("backlog",)),
        event(4100, B, "cleared", "backlog warning has ended. It was: 9 wait", Code.WARNING, ("backlog",)),
        *(event(5000 + count, B, "disconnect", f"{count} clients were disconnected") for count in (3, 40)),
    ]
    events = [*NIGHT, *notices, operation(6000, OPERATOR, "forget", C), *restart_step(7000, A), note(7020)]

    def outline(texts):
        incidents = read(*(replace(one, text=text) for one, text in zip(events, texts, strict=True)))
        return [(one.id, one.kind, one.state, one.ended_at, one.absences, one.do) for one in incidents]

    assert len(outline(one.text for one in events)) == 9
    assert outline(one.text.translate(NONSENSE) for one in events) == outline(one.text for one in events)


def test_the_stops_of_a_restart_are_planned_and_end():
    stops = read(*NIGHT)[2].absences
    assert [(stop.node, stop.is_planned, stop.ended_at - stop.began_at) for stop in stops] == [
        (node, True, 15) for node in (A, B, C)
    ]


@pytest.mark.parametrize("end", [[command(1021, "restart", "interrupted", 22)], []], ids=["Ctrl-C", "SIGKILL"])
def test_an_interrupted_restart_stays_unfinished(end):
    first = [*restart_step(1000, A), note(1020), *end]
    [unfinished] = read(*first)
    assert (unfinished.state, bool(unfinished.do)) == ("unfinished", True)

    unfinished, finished = read(*first, *restart_step(2000, B), note(2020), command(2021, "restart", "done", 22))
    assert (unfinished.state, unfinished.do, finished.state) == ("unfinished", "", "ended")
    assert "A later rollout finished" in unfinished.ending


@pytest.mark.parametrize(("events", "now"), [(RESTART[:12], 1023), (RESTART, 1070)])
def test_a_restart_goes_on_until_it_reports_its_end(events, now):
    assert [incident.state for incident in read(*events, now=now)] == ["ongoing"]


def test_a_rollout_within_any_command_ends_with_that_command():
    [incident] = read(*RESTART, command(1062, "dev", "done", 63))
    assert (incident.title, incident.state, len(incident.absences)) == ("ann@laptop ran `dev`", "ended", 3)


def test_a_crash_during_a_restart_is_not_planned():
    crash = [away(1010, C, "down"), event(1010.1, C, "crash"), event(1011, C, "boot"), serves(1015, C)]
    restart, outage = read(*RESTART, command(1062, "restart", "done", 63), *crash)
    assert (outage.title, outage.ending) == ("c crashed", "The supervisor of c restarted its broker.")
    assert "No majority was left for 5s" in outage.clients
    assert len(restart.absences) == 3


def test_a_drained_member_still_counts_for_the_majority():
    drained, outage = read(away(50, C, "drain"), *power_cut(100, B))
    assert (drained.title, drained.state) == ("c was drained", "ongoing")
    assert "majority" not in outage.clients


def test_the_survivor_alone_tells_of_a_lost_majority():
    lost = [away(100, A, "silent"), away(103, A, "minority", B, C)]
    [ongoing] = read(*lost, now=163)
    assert (ongoing.title, ongoing.state) == ("b and c became unreachable", "ongoing")
    assert "No majority was left for 1m00s so far" in ongoing.clients

    [ended] = read(
        *lost, event(200, B, "start"), serves(210, B), serves(210, A), event(300, C, "start"), serves(310, C)
    )
    assert (ended.title, ended.affected_seconds) == ("b and c crashed", 210)
    assert "No majority was left for 1m47s" in ended.clients


def test_an_outage_ends_when_a_restarted_survivor_goes_on_alone():
    """After `recover`, nobody is left who has seen the others and could note their leaving."""
    recovered = event(900, A, "serves", code=Code.SERVES, values=(A, "1", A))
    [incident] = read(away(100, A, "minority", B, C), event(500, A, "start"), recovered)
    assert (incident.state, incident.ending) == ("ended", "b was removed from the cluster.")
    assert "No majority was left for 13m20s," in incident.clients


def test_a_boot_ends_a_crash_that_an_earlier_release_has_recorded():
    [incident] = read_incidents([event(100, C, "crash"), event(110, C, "boot")], EVENING + 200)
    assert incident.ending == "The supervisor of c restarted its broker."


def test_the_smaller_side_of_a_partition_is_not_believed():
    [incident] = read(away(100, A, "minority", B, C), away(101, A, "unseen", by=B), serves(160, A))
    assert (incident.title, incident.ending) == (
        "a lost the link to the other members",
        "a came back without a restart.",
    )
    assert "majority" not in incident.clients


def test_an_outage_that_nobody_saw_begin_has_an_unknown_length():
    [incident] = read(*(event(5000, node, "start") for node in (A, B, C)), *all_serve(5030))
    assert incident.affected_seconds is None
    assert "No majority was left for an unknown time, at least 30s" in incident.clients


def test_a_stop_of_the_whole_cluster_is_one_planned_entry():
    stops = [away(100, B, "stop"), away(100.5, C, "stop"), away(101, A, "minority", B, C), away(102, A, "stop")]
    starts = [event(200, node, "start") for node in (A, B, C)]
    [incident] = read(*stops, *starts, *all_serve(220), event(222, A, "RestoreRecord"))
    assert (incident.kind, incident.state) == ("change", "ended")


def test_a_loss_that_is_reported_after_the_return_opens_no_outage():
    late = event(125, A, "RemoveMember", code=Code.LOST, values=(B,))
    assert [incident.state for incident in read(*power_cut(100, B), late)] == ["ended"]


def test_a_flapping_member_is_one_entry_beside_another_members_crash():
    flaps = [one for cycle in range(20) for one in power_cut(100 + 60 * cycle, B)]
    assert [incident.title for incident in read(*flaps, *power_cut(425, C))] == ["b crashed 20 times", "c crashed"]


def test_a_new_member_and_one_that_leaves_are_no_outages():
    new = "rabbit@d"
    admission = [operation(101, new, "join", new), event(131, A, "done", operation="one")]
    joins = [event(100, new, "start"), *admission, event(105, new, "crash"), serves(130, new, 4)]
    leaves = [event(900, A, "left", code=Code.LEFT, values=(new,)), event(901, new, "stop")]
    assert [incident.title for incident in read(*joins, *leaves)] == ["Automatically, a blank node joins (d)"]


def test_the_events_of_an_earlier_release_alone_give_an_outage_that_ends():
    [incident] = read_incidents([event(100, B, "crash"), event(101, B, "boot")], EVENING + 900)
    assert (incident.title, incident.state, incident.affected_seconds) == ("b crashed", "ended", None)


def test_an_alarm_says_for_how_long_publishers_were_blocked():
    alarm = f"disk {C}"
    seen = [(100, A, [alarm]), (101, B, [alarm]), (160, A, []), (200, A, [alarm]), (230, B, []), (5000, C, [])]
    [incident] = read(*(event(at, node, "alarms", code=Code.ALARMS, values=values) for at, node, values in seen))
    assert (incident.title, incident.affected_seconds) == ("A disk alarm on c blocked all publishers", 90)


def test_redis_is_away_until_every_witness_has_it_back_or_is_gone():
    gone = [event(100, node, "redis", code=Code.REDIS_AWAY) for node in (A, B)]
    back = event(200, A, "redis", code=Code.REDIS_BACK)
    assert read(*gone, back)[0].state == "ongoing"
    assert read(*gone, away(150, B, "unseen", by=A), back)[0].ended_at == EVENING + 200


def test_an_operators_operation_names_them_and_its_outcome():
    begun = operation(100, OPERATOR, "forget", C)
    [incident] = read(begun, event(101, A, "refused", "it still runs", operation="one"))
    assert (incident.title, incident.by) == ("ann@laptop ran `forget c`", "ann@laptop")
    assert (incident.state, incident.ending) == ("unfinished", "Refused: it still runs.")


@pytest.mark.parametrize("kind", ["apply", "prune", "grow", "spread"])
def test_an_operation_is_named_by_a_command_that_exists(kind):
    [incident] = read(operation(100, OPERATOR, kind))
    name, *options = incident.title.split("`")[1].split()
    command = cli.get_command(click.Context(cli), name)
    assert set(options) <= {option for parameter in command.params for option in parameter.opts}


def test_small_losses_of_one_account_are_one_entry_beside_its_large_one():
    small = [loss_event(loss(100 + 60 * n, f"job-{n}", 2, kind=LossKind.DELETION), Code.LOSS) for n in range(100)]
    large = loss_event(loss(1000, kind=LossKind.DELETION))
    assert [incident.title for incident in read(*small, large)] == [
        "shop deleted 100 queues with 200 messages, among them the queue job-0 in /",
        "shop deleted the queue orders in /, with 20,500 messages",
    ]


def test_an_account_is_named_only_on_request():
    assert "shop" not in repr(read(*NIGHT, names_clients=False))


@pytest.mark.parametrize("lost", [loss_event(loss(9), points=""), loss_event(loss(9, is_classic=True))])
def test_no_restore_is_advised_where_no_point_can_have_the_messages(lost):
    assert read(lost)[0].do == ""


def test_the_command_that_restores_quotes_the_queue():
    name = "a, b'; rm -rf $HOME"
    assert shlex.split(read(loss_event(loss(9, name)))[0].do.commands[0].words)[:3] == ["restore", "--queue", name]


@pytest.mark.parametrize("seed", range(30))
def test_any_part_of_a_history_can_be_read(seed):
    """A member may lack some events, and a later release may give others other values."""
    choose = random.Random(seed)
    alarm = event(50, A, "alarms", code=Code.ALARMS, values=("disk",))
    some = [one for one in (*NIGHT, alarm, away(700, A, "minority", B)) if choose.random() < 0.7]
    changed = [replace(one, values=one.values[: choose.choice((0, 1, 2, 9, 9, 9))]) for one in some]
    assert all(line.isprintable() for line in told(*changed))
