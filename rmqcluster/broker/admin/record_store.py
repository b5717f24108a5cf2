"""Writes the cluster's record of its provisioning, in parts if it is too large for one global parameter.

Releases up to 0.17.0 cannot read parts. They would find no applied definitions, and import their own, older file. So
the record stays whole while such a member is present. The RabbitMQ versions that they support allow any size.
"""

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
    """Tell whether the record has to be written again, in order to split it or to make it whole."""
    if is_split(broker):
        return members.has_earlier_release
    return (
        members.are_all and not members.has_earlier_release and not large_parameters.fits(broker.parameter(PARAMETER))
    )


def write(ctl: Ctl, broker: Live, record: Mapping[str, Any], members: MemberFiles) -> None:
    """Replace the record that `broker` shows, unless that would change nothing. Raises CommandFailed."""
    if record == broker.parameter(PARAMETER) and not has_wrong_form(broker, members):
        return
    bulky_fields = () if members.has_earlier_release else _BULKY_FIELDS
    update = large_parameters.update(broker.global_parameters, PARAMETER, record, bulky_fields)
    for name, value in update.values.items():
        ctl.set_global_parameter(name, value)
    if update.obsolete:
        removal = live.removal([["global_parameters", {"name": name}] for name in update.obsolete])
        ctl.eval_json(removal, deadline_seconds=live.SECONDS)
