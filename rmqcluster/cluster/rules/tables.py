"""The two tables of rules: one for every member, and one for the monitor, which acts for the whole cluster.

The first rule that matches decides. A rule's number gives its place in the table, whichever file it is written in.
"""

from rmqcluster.cluster.rules import (
    accepting,
    adoption,
    blank_disk,
    boot_with_data,
    damage,
    failing_disk,
    founding,
    frozen,
    identity,
    joining,
    leaving,
    lost_disks,
    monitor_labels_and_queues,
    monitor_operations,
    partition,
    proven,
    recovery,
    set_aside,
    upgrades,
)
from rmqcluster.cluster.rules.engine import Rule, render


def _in_order(*sections: tuple[Rule, ...]) -> tuple[Rule, ...]:
    """Merge the rules of several files into one table, sorted by number."""
    return tuple(sorted((rule for section in sections for rule in section), key=lambda rule: rule.number))


MEMBER_RULES = _in_order(
    leaving.RULES,
    recovery.RULES,
    identity.RULES,
    accepting.RULES,
    lost_disks.RULES,
    damage.RULES,
    failing_disk.RULES,
    set_aside.MEMBER_RULES,
    boot_with_data.RULES,
    upgrades.RULES,
    blank_disk.RULES,
    founding.RULES,
    joining.RULES,
    proven.RULES,
    partition.RULES,
    frozen.RULES,
    adoption.MEMBER_RULES,
)
MONITOR_RULES = _in_order(
    monitor_operations.RULES, monitor_labels_and_queues.RULES, adoption.MONITOR_RULES, set_aside.MONITOR_RULES
)


def render_tables() -> str:
    """Format both tables, as `explain` prints them."""
    member = render("What a member does with its own broker", MEMBER_RULES)
    return f"{member}\n\n{render('What the lease holder does for the cluster', MONITOR_RULES)}"
