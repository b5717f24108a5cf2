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

HOUR = 3_600_000


def replica(made=0, began=None, *, term=1, snapshot=False, founder=True, runs=True, lists="false", skew=0, size=3):
    """`began` is the time of its log's first entry, if it has that. `lists` says whether it has the other's id."""
    first = "none" if began is None else f"{{{term}, {began}}}"
    fields = {"made": made, "first": first, "has_snapshot": snapshot, "is_founder": founder, "runs": runs}
    fields |= {"lists_asker": lists, "skew": skew, "size": size}
    return "#{" + ", ".join(f"{name} => {str(value).lower()}" for name, value in fields.items()) + "}"


OLD = replica(0, 50)
OLD_COMPACTED = replica(0, snapshot=True)
OLD_ADDED = replica(0, snapshot=True, founder=False)
NEW = replica(HOUR, HOUR + 50)
NEW_COMPACTED = replica(HOUR, snapshot=True)
CASES = {
    "declared again": (OLD, [NEW, NEW], "{stale,other_log,true}"),
    "declared again at once": (OLD, [replica(300, 350)], "{stale,other_log,false}"),
    "the others have not started": (OLD, [replica(HOUR, HOUR, runs=False)] * 2, "{stale,other_log,false}"),
    "the old queue had a snapshot": (OLD_COMPACTED, [NEW], "{stale,younger_log,false}"),
    "the old replica was added": (OLD_ADDED, [NEW, NEW], "{stale,younger_log,true}"),
    "both have snapshots": (OLD_COMPACTED, [NEW_COMPACTED] * 2, "{stale,younger_majority,true}"),
    "nobody answers": (OLD, [], "none"),
    "it is the new one": (NEW, [OLD], "none"),
    "it is only behind": (OLD, [replica(1, snapshot=True)] * 2, "none"),
    "it is empty": (replica(0), [NEW, NEW], "none"),
    "another missed the declaration": (OLD, [replica(HOUR, 50)], "none"),
    "the same, with a snapshot here": (OLD_COMPACTED, [replica(HOUR, 50)], "none"),
    "the same, with snapshots on both": (OLD_COMPACTED, [NEW_COMPACTED, replica(1, snapshot=True)], "none"),
    "two of five missed it": (OLD_COMPACTED, [replica(HOUR, snapshot=True, size=5)] * 2, "none"),
    "a power cut emptied the others": (OLD, [replica(HOUR)] * 2, "none"),
    "they have its log again": (OLD, [replica(HOUR, 50)] * 2, "none"),
    "the others booted one by one": (OLD_COMPACTED, [NEW_COMPACTED, replica(HOUR + 900, snapshot=True)], "none"),
    "the others were replaced": (OLD_COMPACTED, [replica(HOUR, snapshot=True, founder=False)] * 2, "none"),
    "its first entry was overwritten": (OLD, [replica(500, 900, term=2)] * 2, "none"),
    "the declaration stalled": (OLD_COMPACTED, [replica(1500, snapshot=True)] * 2, "none"),
    "its clock is behind": (OLD_COMPACTED, [replica(HOUR, snapshot=True, skew=HOUR)] * 2, "none"),
    "it was added by a wrong clock": (OLD_ADDED, [replica(HOUR, snapshot=True, lists="true")] * 2, "none"),
    "that cannot be ruled out": (OLD_ADDED, [replica(HOUR, snapshot=True, lists="unknown")] * 2, "none"),
}


@pytest.mark.ci
def test_the_verdict_on_each_replica(needs_erlang):
    script = Path(__file__).with_name("stale_verdicts.escript")
    command = ["escript", script, erlang.DIRECTORY / "stale/rmqcluster_stale_evidence.erl"]
    terms = "".join(f"{{{own}, [{', '.join(others)}]}}.\n" for own, others, _ in CASES.values())

    verdicts = subprocess.check_output(command, input=terms, text=True, timeout=PATIENCE_SECONDS).split()

    assert dict(zip(CASES, verdicts, strict=True)) == {name: verdict for name, (_, _, verdict) in CASES.items()}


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
