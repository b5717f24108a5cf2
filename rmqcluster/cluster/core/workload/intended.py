"""What the operator has marked as intended, so that it raises no warning. Pure.

The mark is a global parameter. For each kind of warning it has what the mark for classic queues has:

    {"name": "rmqcluster_intended", "value": {"backlog": {"shop": ["archive.*"]}, "connections": {"*": ["php"]}}}
"""

from collections.abc import Mapping

from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.workload.report import WarningKind, WorkloadWarning

PARAMETER = "rmqcluster_intended"
LIMITS = "limits"  # apart from `connections`: an account that churns on purpose is still refused at its limit
# Nobody intends that a member runs out of something.
KINDS = (*(kind for kind in WarningKind if kind not in (WarningKind.ALARM, WarningKind.RESOURCES)), LIMITS)
_OF_ACCOUNTS = (WarningKind.CONNECTIONS, WarningKind.REFUSED, LIMITS)
FORM = (
    f'{{"KIND": {{"VHOST": ["NAME", "PREFIX*"]}}}}, where KIND is one of {", ".join(KINDS)}, '
    f'and VHOST is "*" for {", ".join(_OF_ACCOUNTS)}'
)


def key_of(warning: WorkloadWarning) -> str:
    return LIMITS if warning.follow_up.is_limit else warning.kind


def is_intended(mark: object, warning: WorkloadWarning) -> bool:
    """`mark` is the parameter's value. A malformed part of it marks nothing."""
    names = mark.get(key_of(warning)) if isinstance(mark, Mapping) and warning.kind in KINDS else None
    return on_purpose.is_classic_on_purpose(names, warning.subject.vhost, warning.subject.name)


def is_well_formed(mark: object) -> bool:
    return (
        isinstance(mark, Mapping)
        and all(key in KINDS and on_purpose.is_well_formed(names) for key, names in mark.items())
        and all(mark.get(key, {}).keys() <= {"*"} for key in _OF_ACCOUNTS)
    )
