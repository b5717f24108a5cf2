"""A blank disk joins the cluster that exists, and founds one only where there can be none."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.founding_facts import Founding
from rmqcluster.cluster.core.model import Disk, DiskKind, Observation, Policy, Purpose, Record, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import Blocker, BlockerKind, Hold, HoldKind
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    BLANK,
    CLAIM_OF_B,
    FOUNDING,
    HALF_JOINED,
    ID,
    JOINING,
    MY_CLAIM,
    NOW,
    OTHER_ID,
    A,
    B,
    C,
    committed,
    founder_of_ours,
    joinable,
    member,
    observe,
    says,
    stored,
)


def test_405_ends_when_redis_refuses() -> None:
    """405: a wrong password does not become right by waiting."""
    fires(405, observe(store=None, store_refused=True), act.ExitProcess)


def test_410_ends_when_redis_never_came() -> None:
    """410: a blank node that saw no Redis for the whole wait exits 69."""
    decision = fires(410, observe(store=None, started_at=NOW - 121.0, store_since=NOW - 121.0), act.ExitProcess)

    assert decision.actions[0].code == 69  # type: ignore[attr-defined]


@pytest.mark.parametrize("disk", [BLANK, FOUNDING, JOINING, HALF_JOINED])
def test_420_waits_for_redis(disk: Any) -> None:
    """420: without Redis a disk without proven data does nothing."""
    fires(420, observe(disk, store=None))


def test_430_names_a_differing_cookie() -> None:
    """430: whose record or whose majority is signed with another cookie is no cluster of mine: held beside it."""
    others = frozenset({B, C})
    assert B in str(fires(430, observe(store=stored(strangers=others))).held)
    assert fires(430, observe(store=stored(record_is_foreign=True))).held
    fires(490, observe(store=stored(member(B, {B}, disk=DiskKind.BLANK), strangers=frozenset({C}))), act.ClaimFounding)


def test_440_names_a_differing_version() -> None:
    """440: major versions do not mix: held."""
    assert fires(440, observe(store=joinable(version="4.1.0"))).held


FULL = committed(member(B, {B, C, "rabbit@d"}), member(C, {B, C, "rabbit@d"}), members=frozenset({B, C, "rabbit@d"}))


def test_443_holds_one_member_too_many() -> None:
    """443: the expected size is reached without this name: who it may replace is reported, and how to grow."""
    held = str(fires(443, observe(store=FULL)).held)

    assert "rmqcluster forget rabbit@d" in held
    assert "RMQCLUSTER_SIZE=5" in held


def test_443_lets_in_who_has_a_place() -> None:
    """443: a larger size, a place that was made free, or a name that the members list already."""
    fires(445, observe(store=FULL, policy=Policy(size=5)), act.StartOperation)
    fires(445, observe(store=joinable(None)), act.StartOperation)
    fires(445, observe(HALF_JOINED, store=committed()), act.StartOperation)


def test_443_holds_in_a_founding() -> None:
    """443: of too many blank nodes the first by name join the founder; who joins already keeps its place."""
    blanks = [says(C), says("rabbit@d")]
    joining = says("rabbit@d", cluster_id=ID)

    fires(450, observe(store=stored(founder_of_ours(), *blanks, claim=CLAIM_OF_B)), act.StartBroker)
    fires(443, observe(store=stored(founder_of_ours(), *blanks, claim=CLAIM_OF_B), me="rabbit@e"))
    fires(443, observe(store=stored(founder_of_ours(), says(C, cluster_id=ID), joining, claim=CLAIM_OF_B)))


def beside(running_count, listed_count, kind=None):
    """Return what a blank node observes of a cluster that has room for it."""
    listed = [f"rabbit@{letter}" for letter in "bcdef"[:listed_count]]
    view = View(frozenset(listed), frozenset(listed[:running_count]))
    peers = [replace(member(node, set(listed)), view=view) for node in view.running]
    store = committed(*peers, members=view.running, operation=joinable(kind).operation)
    return observe(store=store, policy=Policy(size=7))


@pytest.mark.parametrize(("running_count", "listed_count"), [(2, 3), (3, 5)])
def test_444_no_join_begins_that_could_leave_the_members_without_a_majority(running_count, listed_count):
    assert "back; this node then joins by itself" in str(fires(444, beside(running_count, listed_count)).held)
    fires(444, beside(running_count, listed_count, OperationKind.JOIN), act.EndOperation)
    fires(444, beside(running_count, listed_count, OperationKind.REJOIN), act.EndOperation)
    fires(450, beside(running_count, listed_count, OperationKind.REPLACE), act.StartBroker)


@pytest.mark.parametrize(("running_count", "listed_count"), [(1, 1), (2, 2), (3, 3), (3, 4), (4, 5)])
def test_444_lets_every_other_join_begin(running_count, listed_count):
    fires(445, beside(running_count, listed_count), act.StartOperation)


@pytest.mark.parametrize("disk", [FOUNDING, JOINING])
def test_442_requests_no_join_while_queues_list_its_name(disk: Disk) -> None:
    """442: each request would take the operation record, which the removal of those replicas needs."""
    abandoned = replace(disk, marker=replace(disk.marker, cluster_id=OTHER_ID))

    def blocked(store, blocker):
        announcements = {**store.announcements, B: replace(store.announcements[B], findings=(blocker,))}
        return observe(abandoned, store=replace(store, announcements=announcements))

    passing = Blocker(A, "waits for its old replicas to be removed", BlockerKind.WAITS)

    assert fires(442, blocked(joinable(None), passing)).held is None
    assert "no leader" in fires(442, blocked(joinable(None), Blocker(A, "q has no leader"))).held.what
    fires(445, observe(abandoned, store=joinable(None)), act.StartOperation)
    fires(450, blocked(joinable(), passing), act.StartBroker)
    fires(480, blocked(replace(joinable(None), master=None), passing))


def test_445_asks_for_its_turn_to_join() -> None:
    """445: a join of a committed cluster is an operation (S5)."""
    started = fires(445, observe(store=joinable(None)), act.StartOperation).actions[0]

    assert isinstance(started, act.StartOperation)
    assert (started.kind, started.subject, started.executor) == (OperationKind.JOIN, A, A)


def test_447_waits_for_its_turn() -> None:
    """447: while another operation is under way nobody begins to join; the sentence names it."""
    assert "replace rabbit@c" in fires(447, observe(store=joinable(OperationKind.REPLACE, C))).reason


@pytest.mark.parametrize("kind", [OperationKind.JOIN, OperationKind.REJOIN])
def test_447_waits_until_nothing_lists_its_name(kind: OperationKind) -> None:
    """447: its own join is recorded, but the monitor has not read yet that no queue lists it (S4)."""
    assert "checks whether any queue" in fires(447, observe(store=joinable(kind, ready=False))).reason
    fires(450, observe(store=joinable(kind, ready=True)), act.StartBroker)


def test_450_joins_the_proven_master() -> None:
    """450: a blank node joins through the master, with the committed id on its disk first."""
    decision = fires(450, observe(store=joinable()), act.StartBroker)

    assert decision.actions == (act.StartBroker(Purpose.JOIN, ID, B, 1, fresh=True),)


def test_450_believes_disks_not_the_record() -> None:
    """450: which cluster is joined says a proven member; a record of another id is stale or forged (S1)."""
    store = replace(joinable(), record=Record(OTHER_ID, 9, C))

    assert fires(450, observe(store=store), act.StartBroker).actions[0].cluster_id == ID  # type: ignore[attr-defined]


def test_450_joins_a_founder_that_is_up() -> None:
    """450: before the commit the claim's holder is the target."""
    store = stored(founder_of_ours(), claim=CLAIM_OF_B)

    assert fires(450, observe(store=store), act.StartBroker).actions[0].target == B  # type: ignore[attr-defined]


def test_495_does_not_join_a_founder_that_sees_a_broker_of_this_name_running() -> None:
    """495: that broker's supervisor has lost the name, but may only be stalled."""
    both = frozenset({A, B})

    fires(495, observe(store=stored(founder_of_ours(view=View(both, both)), claim=CLAIM_OF_B)))
    fires(
        450,
        observe(store=stored(founder_of_ours(view=View(both, frozenset({B}))), claim=CLAIM_OF_B)),
        act.StartBroker,
    )


def test_450_joins_a_founder_of_the_cluster_that_was_seen() -> None:
    """450: Redis went back to before the commit; that founding is no second cluster."""
    fires(450, observe(store=stored(founder_of_ours(), claim=CLAIM_OF_B), seen_cluster_id=ID), act.StartBroker)


def test_460_holds_when_all_disks_are_blank() -> None:
    """460: Redis remembers a cluster and a blank majority is all there is: an operator decides."""
    assert fires(460, observe(store=stored(says(B), record=Record(ID, 1, B)))).held
    assert fires(460, observe(store=stored(says(B, held="all blank"), record=Record(ID, 1, B)))).held


def test_470_ends_without_a_master() -> None:
    """470: a cluster exists, nobody to join for the whole wait: exit 69."""
    late = {"started_at": NOW - 181.0, "store_since": NOW - 181.0}

    fires(470, observe(store=stored(record=Record(ID, 1, B)), **late), act.ExitProcess)


@pytest.mark.parametrize("store", [stored(record=Record(ID, 1, B)), stored(member(B, {B, C}, mutual=None))])
def test_480_waits_for_a_master(store: Any) -> None:
    """480: a record, or somebody with data, forbids a founding."""
    fires(480, observe(store=store))


def test_482_holds_after_two_spoiled_foundings() -> None:
    """482: what spoiled two foundings spoils the third: the operator reads what it was; one more try is free."""
    store = stored(says(B), claim=MY_CLAIM)
    decision = fires(482, observe(store=store, founding=Founding(spoiled=(("1", "account eve"), ("2", "account eve")))))

    assert "account eve" in str(decision.held)
    fires(485, observe(store=store, founding=Founding(spoiled=(("1", "account eve"),))), act.StartBroker)


def test_483_gives_a_used_claim_back() -> None:
    """483: a second broker under the same founding id would be taken for the first: the claim is given up."""
    fires(483, observe(FOUNDING, store=stored(says(B), claim=MY_CLAIM)), act.AbandonClaim)


def test_484_gives_a_claim_back_after_a_member_was_heard() -> None:
    """484: a member with data spoke between the claim and the boot, and is silent again (S1)."""
    fires(484, observe(store=stored(says(B), claim=MY_CLAIM), seen_cluster_id=OTHER_ID), act.AbandonClaim)


def test_485_founds_with_the_claim() -> None:
    """485: the holder of the claim boots an empty disk, with the claim's id and epoch."""
    decision = fires(485, observe(store=stored(says(B), claim=MY_CLAIM)), act.StartBroker)

    assert decision.actions == (act.StartBroker(Purpose.FOUND, ID, None, 1, fresh=True),)


def test_490_claims_with_a_blank_majority() -> None:
    """490: two of three blank and nothing else known: claim."""
    fires(490, observe(store=stored(says(B))), act.ClaimFounding)


def test_492_ends_without_company() -> None:
    """492: a founding that never gets its majority ends with the names of those it misses."""
    late = {"started_at": NOW - 181.0, "store_since": NOW - 181.0}

    assert "1 of 3 announced" in fires(492, observe(**late), act.ExitProcess).reason


@pytest.mark.parametrize(
    "o",
    [
        observe(),
        observe(store=stored(says(B, held="foreign"))),
        observe(store=stored(says(B)), seen_cluster_id=OTHER_ID),
        observe(store=stored(says(B), claim=replace(CLAIM_OF_B, instance="gone"))),
        observe(store=stored(says(B, disk=DiskKind.UNCOMMITTED, listed=frozenset({B, C}), epoch_high=5))),
        observe(
            replace(JOINING, marker=replace(JOINING.marker, members=(A, B)), epoch_high=5),  # type: ignore[type-var]
            store=stored(founder_of_ours()),
        ),
    ],
    ids=[
        "alone",
        "the other is held",
        "a cluster was seen",
        "another claims",
        "an unfinished join remembers more",
        "the founder that I joined still runs",
    ],
)
def test_495_waits_for_company(o: Observation) -> None:
    """495: no founding without a blank majority, nor beside anything that may be a cluster."""
    fires(495, o)


def test_495_counts_an_unfinished_join_once_redis_remembers() -> None:
    """495: while Redis knows the epoch of that founding, its missing record proves that it was not committed."""
    unfinished = says(B, disk=DiskKind.UNCOMMITTED, listed=frozenset({B, C}), epoch_high=5)

    fires(490, observe(store=stored(unfinished, epoch=5)), act.ClaimFounding)


def test_495_an_older_copy_of_redis_does_not_remember_the_end_of_a_founding() -> None:
    """495: what went back may lack the record; only of a founding after that its absence proves anything."""
    unfinished = says(B, disk=DiskKind.UNCOMMITTED, listed=frozenset({B, C}), epoch_high=5)

    fires(495, observe(store=stored(unfinished, epoch=5, went_back_epoch=5)))
    fires(490, observe(store=stored(unfinished, epoch=5, went_back_epoch=4)), act.ClaimFounding)


@pytest.mark.parametrize("version", [None, "", "4", "4.²", "x.y", "4.2.9", "3.10.8"])
def test_a_version_that_is_none_waits_for_no_founder(version: str | None) -> None:
    """Versions of others come from Redis: a digit that is no number must not end a tick."""
    assert not e.waits_for_founder(version)


@pytest.mark.parametrize("disk", [BLANK, JOINING], ids=["blank", "it had joined that founding"])
def test_495_joins_no_founding_beside_a_cluster_that_was_seen(disk: Disk) -> None:
    """495: the members of that cluster may only hang while Redis is empty (S1)."""
    o = observe(disk, store=stored(founder_of_ours(), claim=CLAIM_OF_B), seen_cluster_id=OTHER_ID)

    assert "was seen before" in fires(495, o).reason


def test_460_is_held_if_the_only_data_is_damaged_and_awaits_the_operator():
    hold = Hold("DAMAGED FILES", "accept them", HoldKind.DAMAGED)
    sound = says(B, disk=DiskKind.DATA, cluster_id=ID)
    damaged = replace(sound, damage="a log is too short", held=hold)

    assert B in str(fires(460, observe(store=stored(damaged))).held)
    fires(480, observe(store=stored(replace(damaged, held=None))))
    fires(480, observe(store=stored(damaged, replace(sound, node=C))))


@pytest.mark.parametrize(
    ("kind", "advice"), [(HoldKind.BLANK_DISK, f"give {B} a new volume"), (HoldKind.OLD_COPY, f"the advice for {B}")]
)
def test_460_is_held_if_the_only_members_have_lost_their_data(kind, advice):
    lost = says(B, disk=DiskKind.AMNESIC, cluster_id=ID, held=Hold("its data is gone", "mount it", kind))

    assert advice in fires(460, observe(store=stored(lost))).held.do
    fires(480, observe(store=stored(replace(lost, held=None))))
    fires(480, observe(store=stored(lost, says(C, disk=DiskKind.DATA, cluster_id=ID))))


def test_460_does_not_advise_a_new_volume_beside_damaged_data():
    lost = says(B, disk=DiskKind.AMNESIC, cluster_id=ID, held=Hold("it is gone", "mount it", HoldKind.BLANK_DISK))
    hold = Hold("DAMAGED FILES", "accept them", HoldKind.DAMAGED)
    damaged = says(C, disk=DiskKind.DATA, cluster_id=ID, damage="a log is too short", held=hold)

    assert "new volume" not in fires(460, observe(store=stored(lost, damaged))).held.do
