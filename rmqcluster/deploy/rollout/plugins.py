"""What disabling a plugin adds to a plan. `in_use` is the list `plugins` of `finalize --plan --json`. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rmqcluster.cluster.core.queues.plugin_data import DRAIN
from rmqcluster.deploy.rollout.model import Observed, PluginChange

InUse = Sequence[Mapping[str, Any]] | None  # None unknown


def disabled(o: Observed) -> list[str]:
    return sorted({name for change in _changes(o) for name in change.disabled})


def refusals(o: Observed, in_use: InUse) -> Iterator[str]:
    """RabbitMQ starts without a plugin, and only publishers notice that it is missing."""
    for plugin in in_use or ():
        sources = set(plugin["brought_by"])
        if not any(sources & change.disabled and not sources & change.enabled for change in _changes(o)):
            continue
        what = f"the plugin {plugin['name']} would be disabled"
        if plugin["holds_data"]:
            yield f"{what}, and what it holds in Mnesia would be lost. To do: keep it enabled, or first {DRAIN}"
        if kinds := ", ".join(f"{count} of the type {kind}" for kind, count in sorted(plugin["exchanges"].items())):
            yield f"{what}, and its exchanges would stop routing: {kinds}. To do: keep it enabled, or delete them first"


def warnings(o: Observed, in_use: InUse) -> Iterator[str]:
    """Unknown is not refused: disabling a plugin may be the repair of members that do not boot."""
    if in_use is None:
        names = ", ".join(disabled(o))
        yield f"the brokers do not tell whether exchanges or data depend on {names}; those would stop working"


def _changes(o: Observed) -> list[PluginChange]:
    return [seat.plugins for seat in o.deployment.seats if seat.deployed]
