"""A replica counts as that of a deleted queue only on evidence, and only a suitable boot looks for such replicas."""

import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from rmqcluster.broker.node import boot_step
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from tests.support.common import PATIENCE_SECONDS

THREE = "[a, b, c]"
FIVE = "[a, b, c, d, e]"


def replica(uid, fellows=None, *, first=None, term=1, **facts):
    """Describe a replica with an id such as `a1`, on the node `a`.

    `fellows` has the ids that it has recorded, if it has. `first` is the stamp of its log's first entry.
    """
    marks = [f"{{replica, {known}}}" for known in (fellows or uid).split()]
    marks += [] if first is None else [f"{{first, {term}, {first}}}"]
    fields = {"node": uid[0], "uid": uid, "marks": f"[{', '.join(marks)}]", "is_recorded": bool(fellows)}
    fields |= {"has_log": True, "is_held": False, "snapshot_index": 0, "runs": True, "leads_to": "none"}
    fields |= {"entry": "none", "own_entry": "none"} | facts
    return "#{" + ", ".join(f"{name} => {str(value).lower()}" for name, value in fields.items()) + "}"


def on_b_and_c(generation, fellows=None, **facts):
    """Describe two replicas, of which the first leads."""
    return [replica(f"b{generation}", fellows, leads_to=500, **facts), replica(f"c{generation}", fellows, **facts)]


OLD = replica("a1", "a1 b1 c1", first=50)
HELD = replica("a1", "a1 b1 c1", first=50, is_held=True)
UNRECORDED = replica("a1", snapshot_index=100)
NEW = on_b_and_c(2, "b2 c2", first=900)
VERDICTS = {
    "declared again": (OLD, NEW, THREE, "{stale,true}"),
    "declared again by a clock that is late": (OLD, on_b_and_c(2, "b2 c2", first=10), THREE, "{stale,true}"),
    "declared again just now": (OLD, on_b_and_c(2, first=900), THREE, "{stale,true}"),
    "neither was recorded": (replica("a1", first=50), on_b_and_c(2, first=900), THREE, "{stale,true}"),
    "both have lost their first entry": (replica("a1", "a1 b1 c1"), on_b_and_c(2, "b2 c2"), THREE, "{stale,true}"),
    "the others have not started": (OLD, on_b_and_c(2, "b2 c2", runs=False), THREE, "{stale,false}"),
    "the others have no leader": (OLD, [replica(uid, "b2 c2") for uid in ("b2", "c2")], THREE, "{stale,false}"),
    "one stands against one": (OLD, NEW[:1], THREE, "{doubtful,false}"),
    "the record has another id": (OLD, NEW[:1], "#{a => a2, b => b2, c => c2}", "{stale,false}"),
    "the record has its id": (OLD, NEW[:1], "#{a => a1, b => b1, c => c1}", "current"),
    "the record cannot be read": (OLD, NEW, "unknown", "{doubtful,false}"),
    "the record does not list its node": (OLD, NEW, "[b, c]", "{stale,true}"),
    "another stale one vouches for it": (
        OLD,
        [replica("b1", "a1 b1 c1"), replica("c2", "c2 d2 e2", leads_to=9), replica("d2", "c2 d2 e2")],
        "[a, c, d]",
        "{stale,true}",
    ),
    "two of five vouch for each other": (
        OLD,
        [replica("b1", "a1 b1 c1"), replica("c2", "c2 d2 e2")],
        FIVE,
        "{doubtful,false}",
    ),
    "a fellow outweighs a stale one": (OLD, [replica("b1", "a1 b1 c1"), replica("c0", "c0 d0")], THREE, "current"),
    "it missed the declaration": (replica("a1", "a1 b1"), [replica("c1", "b1 c1", first=50)], THREE, "current"),
    "it died before it was recorded": (replica("a1", first=50), on_b_and_c(1, "b1 c1", first=50), THREE, "current"),
    "only the others have recorded it": (UNRECORDED, on_b_and_c(1, "a1 b1 c1"), THREE, "current"),
    "nobody has recorded it": (UNRECORDED, on_b_and_c(1, "b1 c1"), THREE, "{doubtful,true}"),
    "but its log agrees": (UNRECORDED, on_b_and_c(1, "b1 c1", entry="{1,7}", own_entry="{1,7}"), THREE, "current"),
    "the others were added just now": (OLD, on_b_and_c(2), THREE, "{doubtful,true}"),
    "a queue of two needs both": (UNRECORDED, [replica("b1", "b1")], "[a, b]", "current"),
    "without marks, an entry differs": (
        UNRECORDED,
        on_b_and_c(2, entry="{1,7}", own_entry="{1,8}"),
        THREE,
        "{stale,true}",
    ),
    "without marks, it is ahead of the leader": (
        replica("a1", snapshot_index=501),
        on_b_and_c(2),
        THREE,
        "{doubtful,true}",
    ),
    "without marks, it is ahead of a follower": (replica("a1", snapshot_index=501), [replica("b1")], THREE, "unknown"),
    "without marks, it is behind": (UNRECORDED, on_b_and_c(1, entry="{1,7}"), THREE, "unknown"),
    "its entry was overwritten": (UNRECORDED, on_b_and_c(1, entry="{2,7}", own_entry="{1,8}"), THREE, "unknown"),
    "its first entry was overwritten": (replica("a1", first=5), on_b_and_c(1, first=9, term=2), THREE, "unknown"),
    "nobody answers": (OLD, [], THREE, "unknown"),
    "it is empty": (replica("a1", has_log=False), NEW, THREE, "unknown"),
    "a power cut emptied the others": (OLD, on_b_and_c(2, has_log=False), THREE, "unknown"),
    "it is held, and its witness is gone": (HELD, [], THREE, "{doubtful,false}"),
    "it is held, and a fellow returns": (HELD, [NEW[0], replica("c1", "a1 b1 c1")], THREE, "current"),
}
ALL = "[{replica,a1},{replica,b1},{replica,c1}]"
SHARED_MARKS = {
    "none is recorded": (replica("a1"), [replica("b1"), replica("c1")], 3, ALL),
    "a new follower": (replica("a1", "a1 b1"), [replica("c1")], 3, ALL),
    "a new leader": (replica("a1"), [replica("b1", "b1 c1")], 3, ALL),
    "no majority": (replica("a1"), [replica("b1")], 4, "[]"),
    "a follower has recorded others": (replica("a1", "a1 b1"), [replica("c0", "c0 d0")], 3, "[]"),
    "a follower begins differently": (replica("a1", first=1), [replica("c0", first=2)], 3, "[]"),
}


def assert_results(module, function, cases):
    """Each case has a replica, a list of others, one more argument and the expected result."""
    sources = [erlang.DIRECTORY / f"stale/rmqcluster_stale_{name}.erl" for name in ("evidence", "recorder")]
    command = ["escript", Path(__file__).with_name("stale_verdicts.escript"), *sources]
    calls = "".join(
        f"{{{module}, {function}, [{own}, [{', '.join(others)}], {last}]}}.\n"
        for own, others, last, _ in cases.values()
    )

    results = subprocess.check_output(command, input=calls, text=True, timeout=PATIENCE_SECONDS).split()

    assert dict(zip(cases, results, strict=True)) == {name: expected for name, (*_, expected) in cases.items()}


@pytest.mark.ci
def test_the_verdict_on_each_replica(needs_erlang):
    assert_results("rmqcluster_stale_evidence", "verdict", VERDICTS)


@pytest.mark.ci
def test_a_replica_records_the_marks_of_a_majority_of_its_own_queue(needs_erlang):
    assert_results("rmqcluster_stale_recorder", "shared_marks", SHARED_MARKS)


@pytest.mark.parametrize(
    ("version", "adopting", "has_step"),
    [
        ("3.13.7", False, True),
        ("4.3.6", False, True),
        ("4.2.5", True, False),
        ("3.12.14", False, False),
        ("9.0.0", False, False),
        (None, False, False),
    ],
)
def test_only_a_known_version_of_an_adopted_cluster_gets_the_step(tmp_path, version, adopting, has_step):
    boot = replace(Boot(Purpose.DATA, "c1"), adopting=adopting)
    assert bool(boot_step.write(tmp_path, boot, version)) is has_step
