"""Four hundred fault schedules over founding, joining, restart and stop: nothing wrong happens, and it ends well."""

from dataclasses import replace

import pytest

from tests.sim.run import Result, options_of, run_seed, run_world
from tests.support.common import slow_after

BLOCK = 25
FIRST_SEEDS = [
    *slow_after(1, range(0, 100, BLOCK)),
    *(pytest.param(n, marks=pytest.mark.slow) for n in range(100, 400, BLOCK)),
]


def by_discovery(seed: int) -> Result:
    """Replay the seed with the default way to join. Some draw the other, which would lead into another scene."""
    return run_world(seed, replace(options_of(seed), by_command=False), tracing=True)


@pytest.mark.ci
@pytest.mark.parametrize("first", FIRST_SEEDS)
def test_no_schedule_breaks_a_promise(first: int) -> None:
    """With faults nothing that must never happen happens; without them the cluster becomes whole (S1-S12, L1, L2)."""
    failed = [result for result in map(run_seed, range(first, first + BLOCK)) if result.failure]

    assert not failed, "\n".join(f"{r}\n  replay: python -m tests.sim --seed {r.seed}" for r in failed)


@pytest.mark.release
@pytest.mark.parametrize(
    ("seed", "ways_out"),
    [
        (72, ("operator", "recover --from")),
        (930020, ("n2#7", "kill [590]")),
        (941702, ("n2#9", "load tables")),
        (944363, ("n2#6", "[360]")),
        (2711010, ("n3#1", "member [530]")),
        (2801495, ("monitor", "[704]")),
        (2806318, ("n3#4", "[444]")),
        (3600563, ("n1#", "[601]")),
        (3901196, ("n3#", "[442]")),
        (3901656, ("n1#", "held [250]")),
        (4300675, ("n4#", "[444]")),
        (4400171, ("n1#1", "ends prepare_stop")),
        (5000063, ("n1#", "load tables")),
        (5222977, ("n3#", "DO: stop rabbit@n1, and continue")),
        (5244186, ("n3#2", "refused [141]")),
        (5245238, ("n1#", "load tables")),
        (5246280, ("n1#2", "begins forget rabbit@n3")),
        (5264084, ("n3#3", "begins forget rabbit@n2")),
        (5270794, ("n4#7", "joining [450]")),
        (5292570, ("n1#1", "begins stop rabbit@n1")),
        (5381072, ("n2#3", "member [530]")),
        (5391810, ("load tables", "[609]")),
        (5400512, ("n1#1", "begins stop rabbit@n1")),
        (5403717, ("operator", "recover --from rabbit@n1")),
        (5406452, ("n3#4", "LOST rabbit@n2")),
        (5411480, ("n1#3", "kill [590]")),
        (5420286, ("n1#4", "kill [605]")),
        (5428116, ("n2#6", "load tables")),
        (5438941, ("n1#1", "[370]")),
        (5460204, ("n1#1", "[365]")),
        (5475026, ("n2#5", "held [460]")),
        (5487530, ("n2#3twin", "kill [570]")),
        (5510591, ("n1#1", "kill [590]")),
        (5544438, ("n3#3", "looks again before it boots")),
    ],
    ids=[
        "three of five disks are lost",
        "a joiner restarts with the data of an abandoned founding",
        "a joiner never finished its first boot",
        "only a blank node knows that a founding was committed",
        "a founder announces a list from before the join",
        "a member is damaged before its replacement has ended",
        "a fourth member would join while one of three is down",
        "a paused broker and a broken-off join wait for each other",
        "queues still list a forgotten node that holds an abandoned founding",
        "a twin has joined under the name of a node that holds an abandoned founding",
        "a fourth member waits for one that is held",
        "a supervisor is frozen past the deadline of its stop",
        "the power fails before any member has seen a joiner",
        "only such a joiner would make a majority of the disks",
        "a mistaken recover is asked for while the advice is followed",
        "a majority serves for a second without the member that then loads the tables",
        "a damaged member moves to another host just after its replacement has begun",
        "a copy from its join loses the broker's data",
        "a held member still lists one that is being replaced",
        "Redis falls silent between a stop's preparation and its signal",
        "a founder needs a joiner that it has not recorded, and whose marker names another founding",
        "a member is confirmed just before the majority is lost, and has never seen one",
        "Redis is emptied between a stop's preparation and its signal",
        "one of two listed disks is lost, and a joiner that nobody has recorded boots",
        "a frozen member is unregistered just after it has woken",
        "a joiner has paused in an abandoned founding",
        "a broker is restarted within a minute of its rebuild",
        "a member loses its only peer just after it has copied the tables",
        "a join that no marker records has given the cluster its third member",
        "a joiner's founding is replaced while a peer's list is unknown",
        "the founder's disk is lost before the first account, and only joiners are left",
        "a twin that cannot read Redis joins beside the member whose name it has",
        "a joiner's boot reaches the founder's twin, and waits for its abandoned founding",
        "a twin takes the name of a joiner that has frozen just before its boot",
    ],
)
def test_a_rare_schedule_that_once_never_ended(seed: int, ways_out: tuple[str, str]) -> None:
    """The trace has to show the way out, or the seed no longer leads into that scene."""
    result = by_discovery(seed)

    assert not result.failure, result
    assert any(all(words in line for words in ways_out) for line in result.lines), result


def test_a_member_whose_stalls_leave_no_gap_is_taken_for_dead() -> None:
    result = run_seed(5503213, tracing=True)

    assert not result.failure, result
    assert any("LOST rabbit@n1" in line for line in result.lines), result


@pytest.mark.parametrize(("seed", "instance"), [(5510268, "n3#3"), (5511977, "n4#4")])
def test_a_rolling_restart_is_not_taken_for_a_stop_of_the_whole_cluster(seed: int, instance: str) -> None:
    result = run_seed(seed, tracing=True)

    assert not result.failure, result
    assert any(instance in line and "stopping [116]" in line for line in result.lines), result


def test_a_slow_redis_does_not_make_a_cluster_without_accounts_look_healthy() -> None:
    result = run_seed(2900888, tracing=True)

    assert not result.failure, result
    assert any("n1#1" in line and "unproven [650]" in line for line in result.lines), result


@pytest.mark.parametrize(
    ("seed", "scene"),
    [
        (3000330, ("n3#2", "[710] the disk")),
        (3901668, ("n1#1", "pause_at_act")),
        (4000210, ("n3#7", "replace: no answer in time")),
    ],
    ids=["the lease holder's disk hangs", "the lease holder freezes", "the command times out"],
)
def test_nothing_else_begins_while_a_joiners_replicas_may_still_be_added(seed: int, scene: tuple[str, str]) -> None:
    result = run_seed(seed, tracing=True)

    assert not result.failure, result
    assert any(all(words in line for words in scene) for line in result.lines), result


def test_an_old_copy_that_boots_alone_beside_a_restored_redis_is_recognised_when_its_peers_return() -> None:
    result = run_seed(4101837, tracing=True)

    assert not result.failure, result
    assert any("n1#5" in line and "OLD DISK" in line for line in result.lines), result


def test_no_member_steps_aside_beside_one_that_has_just_started_on_a_stalling_host() -> None:
    result = run_seed(3901333, tracing=True)

    assert not result.failure, result
    assert any("n3#4" in line and "broker ready" in line for line in result.lines), result


@pytest.mark.slow
@pytest.mark.parametrize("seed", [5203147, 5204647], ids=["they outlast the operator's wait", "they begin again"])
def test_long_copies_follow_the_recovery_from_a_lost_majority(seed: int) -> None:
    result = run_seed(seed, tracing=True)

    assert not result.failure, result
    assert result.options.copy_seconds
    assert any("recover --from" in line for line in result.lines), result


@pytest.mark.slow
def test_leaders_are_spread_again_after_a_restart_that_follows_a_long_copy() -> None:
    result = run_seed(5296947, tracing=True)

    assert not result.failure, result
    assert sum("begins rebalance" in line for line in result.lines) >= 2, result


def test_leaders_are_spread_beside_a_member_whose_bad_link_is_hidden_by_a_complete_cut() -> None:
    result = run_seed(5210073, tracing=True)

    assert not result.failure, result
    assert any("LOST rabbit@n3" in line for line in result.lines), result


def test_mnesia_loads_its_tables_beside_a_joiner_that_died_before_it_saw_a_majority() -> None:
    result = by_discovery(5303883)

    assert not result.failure, result
    assert any("n3#7" in line and "[370]" in line for line in result.lines), result


def test_a_supervisor_that_stands_still_twice_is_healthy_in_between() -> None:
    result = run_seed(5311208, tracing=True)

    assert not result.failure, result
    assert any("n1#1" in line and "fault at call 193" in line for line in result.lines), result


def test_a_broker_that_freezes_just_after_its_boot_may_be_shown_as_serving_for_a_while() -> None:
    result = run_seed(5381415, tracing=True)

    assert not result.failure, result
    assert any("n4#3" in line and "fault at call 87" in line for line in result.lines), result


def test_the_only_witness_of_a_commit_that_redis_has_lost_is_held_beside_the_next_founding() -> None:
    result = run_seed(5362691, tracing=True)

    assert not result.failure, result
    assert any("n2#6" in line and "FOREIGN VOLUME" in line for line in result.lines), result


def test_a_clock_that_is_set_back_does_not_return_a_dead_members_expired_announcement() -> None:
    result = run_seed(5546730, tracing=True)

    assert not result.failure, result
    assert sum("redis_clock_steps" in line for line in result.lines) == 2, result


@pytest.mark.parametrize(
    "seed",
    [5651440, 5652798, 5652988, 5659639],
    ids=[
        "offers on one stale reading",
        "a hung disk under a predecessor's name",
        "a frozen member lacks replicas",
        "a twin announces that the master is down",
    ],
)
def test_no_rule_pauses_for_an_action_that_could_not_work_yet(seed: int) -> None:
    result = run_seed(seed)

    assert not result.failure, result


def test_a_pause_outlasts_the_inspections_that_run_in_it() -> None:
    result = run_seed(5656271)

    assert not result.failure, result


def test_a_late_join_by_command_is_not_taken_for_a_stray_boot() -> None:
    result = run_seed(5657471)

    assert not result.failure, result


def test_an_old_copy_does_not_vote_while_the_member_that_missed_its_last_run_is_down() -> None:
    result = run_seed(5654543)

    assert not result.failure, result


def test_an_old_copy_goes_unnoticed_if_redis_is_emptied_and_its_only_witness_is_down() -> None:
    """This is a limit of S8. The cluster still has to become whole."""
    result = run_seed(5642661, tracing=True)

    assert not result.failure, result
    assert any("to an old copy without a witness" in line for line in result.lines), result
