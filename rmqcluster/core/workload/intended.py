"""What the operator has marked as intended, so that it raises no warning. Pure.

The mark is a global parameter. For each kind of warning it has what the mark for classic queues has:

    {"name": "rmqcluster_intended", "value": {"backlog": {"shop": ["archive.*"]}, "connections": {"*": ["php"]}}}
"""

from collections.abc import Mapping

from rmqcluster.core.queues import on_purpose
from rmqcluster.core.workload.report import Subject, WarningKind

PARAMETER = "rmqcluster_intended"
# Nobody intends that a member runs out of something.
KINDS = tuple(kind for kind in WarningKind if kind not in (WarningKind.ALARM, WarningKind.RESOURCES))
FORM = (
    f'{{"KIND": {{"VHOST": ["NAME", "PREFIX*"]}}}}, where KIND is one of {", ".join(KINDS)}, '
    f'and VHOST is "*" for {WarningKind.CONNECTIONS}'
)


def is_intended(mark: object, kind: WarningKind, subject: Subject) -> bool:
    """`mark` is the parameter's value. A malformed part of it marks nothing."""
    names = mark.get(kind) if isinstance(mark, Mapping) and kind in KINDS else None
    return on_purpose.is_classic_on_purpose(names, subject.vhost, subject.name)


def is_well_formed(mark: object) -> bool:
    return (
        isinstance(mark, Mapping)
        and all(kind in KINDS and on_purpose.is_well_formed(names) for kind, names in mark.items())
        and mark.get(WarningKind.CONNECTIONS, {}).keys() <= {"*"}
    )
