"""Writes the cluster's record of its provisioning, in parts if it is too large for one global parameter."""

from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.definitions import large_parameters, live
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.live import Live
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.cluster.core.differences import MemberFiles

_BULKY_FIELDS = ("made", "applied")


def is_split(broker: Live) -> bool:
    return large_parameters.is_split(broker.global_parameters, PARAMETER)


def has_wrong_form(broker: Live, members: MemberFiles) -> bool:
    """Tell whether the record has to be written again, in order to split it."""
    return members.are_all and not is_split(broker) and not large_parameters.fits(broker.parameter(PARAMETER))


def write(ctl: Ctl, broker: Live, record: Mapping[str, Any], members: MemberFiles) -> None:
    """Replace the record that `broker` shows, unless that would change nothing. Raises CommandFailed."""
    if record == broker.parameter(PARAMETER) and not has_wrong_form(broker, members):
        return
    update = large_parameters.update(broker.global_parameters, PARAMETER, record, _BULKY_FIELDS)
    for name, value in update.values.items():
        ctl.set_global_parameter(name, value)
    if update.obsolete:
        removal = live.removal([["global_parameters", {"name": name}] for name in update.obsolete])
        ctl.eval_json(removal, deadline_seconds=live.SECONDS)
