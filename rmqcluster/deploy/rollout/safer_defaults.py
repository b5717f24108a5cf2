"""Offers a running cluster the safer settings that a new one begins with. Pure.

A line that `.env` lacks keeps its former meaning, since each of these changes something for clients. Any value that the
operator has written, even the former default, is a decision, and ends the offer.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmqcluster.base.config import table
from rmqcluster.deploy.rollout.model import RolloutPlan

DEFAULT_REPLICAS = 3


def with_offers(plan: RolloutPlan, variables: Mapping[str, str], size: int, *, is_on_hosts: bool) -> RolloutPlan:
    """Add a line to the plan for each safer setting that `variables` do not decide."""
    decided = {name for name, value in variables.items() if value}
    if is_on_hosts and variables.get("TLS") == "0":
        decided.remove("TLS")  # `init --hosts` of 0.18.2 wrote this line unasked, so a decision is spelled `off`
    if variables.get(table.TLS.name):
        decided.add("TLS")
    if table.BACKUP_TO.name in decided:
        decided.add(table.BACKUP.name)
    offers = [
        f"  {name}={value}: {effect}"
        for name, value, effect in _safer_settings(size, is_on_hosts)
        if name not in decided
    ]
    heading = "A new cluster would be safer. To follow it, add these lines to .env. Any other value ends an offer."
    return replace(plan, afterwards=(*plan.afterwards, heading, *offers)) if offers else plan


def _safer_settings(size: int, is_on_hosts: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the value and the effect of each setting that matters for this cluster."""
    yield "TLS", "both", "opens TLS ports beside the plain ones, which TLS=1 closes later. TLS=off declines"
    yield "RMQCLUSTER_QUORUM_VHOSTS", "all", "durable queues survive a lost disk. `up` asks before it converts any"
    build = "" if is_on_hosts else ". Run `build` first"
    yield "BACKUP", "1", f"a restore point every minute, to undo a purge or, with BACKUP_TO, a lost site{build}"
    yield "RMQCLUSTER_REPLAY_HOURS", "24", "consumed messages can be replayed for a day, and stay on the disks so long"
    if size > DEFAULT_REPLICAS:
        yield "RMQCLUSTER_REPLICAS_MAX", "7", "queues survive two lost disks. Each member needs room for all queues"
    if is_on_hosts:
        yield "RMQCLUSTER_HTTP_LOGIN", "true", "the status page and the metrics need a login, also from Prometheus"
        yield "RMQCLUSTER_HTTP_LOGIN_PORT", "15681", "serves the status page with TLS too, which protects that login"
    else:
        yield "RMQCLUSTER_COPY_RESULTS", "false", "no copies of results in results.*, which then drop nothing when full"
