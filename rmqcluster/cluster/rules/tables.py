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

# The retired numbers, by the rule that now decides in their place. Stored events still name them, so none is
# ever used again.
SUCCESSORS = {
    268: (258,),
    270: (260,),
    340: (350,),
    443: (236,),
    444: (229,),
    445: (237,),
    450: (233,),
    460: (465, 467),
    606: (608,),
    643: (641,),
    644: (642,),
    704: (238, 257, 705, 715, 742, 743, 744, 751, 753),
}


def render_tables() -> str:
    """Format both tables, as `explain` prints them."""
    member = render("What a member does with its own broker", MEMBER_RULES)
    monitor = render("What the lease holder does for the cluster", MONITOR_RULES)
    retired = (f"{', '.join(map(str, numbers))}: now {successor}" for successor, numbers in SUCCESSORS.items())
    return f"{member}\n\n{monitor}\n\nRules of earlier releases\n{'; '.join(retired)}"
