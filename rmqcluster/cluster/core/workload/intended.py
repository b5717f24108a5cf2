"""Reads the operator's mark on behaviour that is intended, and so should raise no warning. Pure.

The mark is a global parameter. For each kind of warning, it maps virtual hosts to the names of queues, accounts and so
on. `*` stands for any characters, as in the mark for classic queues (`cluster/core/queues/on_purpose.py`):

    {"name": "rmqcluster_intended", "value": {"backlog": {"shop": ["archive.*"]}, "connections": {"*": ["php"]}}}
"""

from collections.abc import Mapping

from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.workload.report import WarningKind, WorkloadWarning

PARAMETER = "rmqcluster_intended"
# The key for warnings about a connection or channel limit. It is separate from `connections`, because an account that
# reconnects all the time on purpose is still refused at its limit.
LIMITS = "limits"
# The keys that the mark may have. Warnings that a member runs out of something cannot be marked as intended.
KINDS = (*(kind for kind in WarningKind if kind not in (WarningKind.ALARM, WarningKind.RESOURCES)), LIMITS)
_OF_ACCOUNTS = (WarningKind.CONNECTIONS, WarningKind.REFUSED, LIMITS)  # their subjects belong to no virtual host
FORM = (
    f'{{"KIND": {{"VHOST": ["NAME", "PREFIX*"]}}}}, where KIND is one of {", ".join(KINDS)}, '
    f'and VHOST is "*" for {", ".join(_OF_ACCOUNTS)}'
)


def key_of(warning: WorkloadWarning) -> str:
    """Return the key in the mark under which this warning can be marked as intended."""
    return LIMITS if warning.follow_up.is_limit else warning.kind


def is_intended(mark: object, warning: WorkloadWarning) -> bool:
    """Tell whether the mark covers this warning. `mark` is the parameter's value; a malformed part marks nothing."""
    names = mark.get(key_of(warning)) if isinstance(mark, Mapping) and warning.kind in KINDS else None
    # Despite its name, this function only matches a virtual host and a name against patterns.
    return on_purpose.is_classic_on_purpose(names, warning.subject.vhost, warning.subject.name)


def is_well_formed(mark: object) -> bool:
    """Tell whether the parameter's value has the form that `FORM` describes."""
    return (
        isinstance(mark, Mapping)
        and all(key in KINDS and on_purpose.is_well_formed(names) for key, names in mark.items())
        and all(mark.get(key, {}).keys() <= {"*"} for key in _OF_ACCOUNTS)
    )
