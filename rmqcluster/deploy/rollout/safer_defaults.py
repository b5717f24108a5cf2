"""Offers a running cluster the safer settings that a new one begins with. Pure.

A line that `.env` lacks keeps its former meaning, since each of these changes something for clients. Any value, even
the former default, is the operator's decision, and ends the offer.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace

from rmqcluster.deploy.rollout.model import RolloutPlan

DEFAULT_REPLICAS = 3


def with_offers(plan: RolloutPlan, variables: Mapping[str, str], size: int, *, is_on_hosts: bool) -> RolloutPlan:
    """Add a line to the plan for each safer setting that `variables` do not decide."""
    offers = [
        f"  {name}={value}: {effect}"
        for name, value, effect in _safer_settings(size, is_on_hosts)
        if not variables.get(name)
    ]
    heading = "A new cluster would be safer. To follow it, add these lines to .env. Any other value ends an offer."
    return replace(plan, afterwards=(*plan.afterwards, heading, *offers)) if offers else plan


def _safer_settings(size: int, is_on_hosts: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the value and the effect of each setting that matters for this cluster."""
    yield "TLS", "both", "opens TLS ports beside the plain ones. Once clients use them, TLS=1 closes those"
    yield "RMQCLUSTER_QUORUM_VHOSTS", "all", "durable queues survive a lost disk. `up` asks before it converts any"
    if size > DEFAULT_REPLICAS:
        yield "RMQCLUSTER_REPLICAS_MAX", "7", "queues survive two lost disks. Each member needs room for all queues"
    if is_on_hosts:
        yield "RMQCLUSTER_HTTP_LOGIN", "true", "the status page and the metrics need a login, also from Prometheus"
        yield "RMQCLUSTER_HTTP_LOGIN_PORT", "15681", "serves the status page with TLS too, which protects that login"
    else:
        yield "RMQCLUSTER_COPY_RESULTS", "false", "no copies of results in results.*, which then drop nothing when full"
