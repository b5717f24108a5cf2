"""Reads and changes a site's state from wherever its `BackupSite` reaches the brokers."""

from dataclasses import asdict, replace
from typing import Any

from rmqcluster.backups.deciding.choosing import refusal
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.base.commands import STATUS, UP
from rmqcluster.broker.node.site_gate import state_from
from rmqcluster.cluster.core.sites import SiteRole, SiteState
from rmqcluster.errors import Busy


def state_of(site: BackupSite) -> SiteState:
    """Return the site's state. Raises OperationRefused if it cannot have one."""
    if (found := site.ask("site", None)) is None:
        raise refusal(
            "this cluster cannot keep applications out. It needs RabbitMQ 4.2 to 4.4 with Khepri (docs/versions.md), "
            f"and members that this release has started:  {UP}"
        )
    return state_from(found)


def become(site: BackupSite, state: SiteState, role: SiteRole, **facts: Any) -> SiteState:
    """Give the site this role, and return its new state. Raises Busy unless it still has the `state` that was read."""
    changed = replace(state, role=role, **{"outcome": "", **facts})
    if (stored := site.ask("swap_site", asdict(changed))) is None:
        raise Busy(f"another command or the backup service has just changed this site's role. See:  {STATUS}")
    return state_from(stored)
