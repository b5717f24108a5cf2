"""What `explain` says of the rows above the one that matched, for a few situations.

`python -m tests.cluster.core.test_why_not` rewrites `why_not.txt`: a change of a rule is a change of that file.
"""

from collections.abc import Iterator
from pathlib import Path

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Lease, Purpose
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES
from rmqcluster.cluster.rules.why_not import why_not
from tests.support.builders.rule_builder import (
    AMNESIC,
    DATA,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    operation,
    says,
    serving,
    stored,
)

GOLDEN = Path(__file__).with_name("why_not.txt")
MINE = {"lease": Lease(A, "instance of a", 1), "members": frozenset({A, B, C})}
SILENT_C = dict.fromkeys((A, B), 10.0)

MEMBERS = {
    "a blank node beside an empty Redis waits": observe(),
    "a blank node joins": observe(store=committed()),
    "a member boots with its data": observe(DATA),
    "a member that lost its disk waits to be replaced": observe(AMNESIC, store=committed()),
    "a member serves": serving(),
    "another member goes into maintenance": serving(store=committed(operation=operation(OperationKind.DRAIN, B))),
    "a member boots for long": observe(DATA, broker=broker(BrokerPhase.STARTING, Purpose.DATA)),
}
MONITORS = {
    "another member holds the lease": serving(store=committed(lease=Lease(B, "instance of b", 1))),
    "nothing is to be done for the cluster": serving(store=committed(**MINE)),
    "the heartbeat of c is gone, and b still sees its broker": serving(
        store=committed(member(B), heartbeats=SILENT_C, **MINE)
    ),
    "nobody acts while it is paused": serving(store=committed(paused="until 20:00", **MINE)),
}


def test_each_change_of_a_rule_is_seen_in_what_explain_says() -> None:
    """The file beside this one has every row that did not match, the condition in its way, and what that saw."""
    assert "\n".join(lines()) + "\n" == GOLDEN.read_text()


def test_a_wait_is_shown_with_its_limit() -> None:
    """Who asks why nothing happens yet reads how long it has waited, of how long."""
    rows = {row.first: row.saw for row in why_not(MEMBER_RULES, observe())}

    assert rows[492][-1] == "waited 30 of 180 s"


def test_what_redis_holds_is_named_not_copied() -> None:
    """Of announcements only whose they are."""
    blank = observe(store=stored(says(B, disk=DiskKind.BLANK), says(C)))
    said = " ".join(fact for row in why_not(MEMBER_RULES, blank) for fact in row.saw)

    assert f"store.announcements {B}+{C}" in said
    assert "Announcement(" not in said


def lines() -> Iterator[str]:
    for rules, scenes in ((MEMBER_RULES, MEMBERS), (MONITOR_RULES, MONITORS)):
        for title, o in scenes.items():
            yield f"{title}: {decide(rules, o).rule}"
            yield from (f"  {row}" for row in why_not(rules, o))


if __name__ == "__main__":
    GOLDEN.write_text("\n".join(lines()) + "\n")
