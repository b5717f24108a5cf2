"""The refusals and warnings of a rollout that disables a plugin. Pure.

The parameter `o` holds the reports of the platform and of the cluster. `in_use` is the list `plugins` in the output of
`finalize --plan --json`, which says what data and exchanges depend on each plugin.

A `PluginChange` describes the edit of one member's file `enabled_plugins`. Its `disabled` has the names that the edit
removes. Its `enabled` has all the names that the file lists afterwards, not only the added ones.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rmqcluster.cluster.core.queues.plugin_data import DRAIN
from rmqcluster.deploy.rollout.model import Observed, PluginChange

InUse = Sequence[Mapping[str, Any]] | None  # None if the brokers did not report it


def disabled(o: Observed) -> list[str]:
    """Return the plugins that the change removes from the `enabled_plugins` of any member."""
    return sorted({name for change in _changes(o) for name in change.disabled})


def refusals(o: Observed, in_use: InUse) -> Iterator[str]:
    """Yield a refusal for each plugin that would be disabled although data or exchanges depend on it.

    RabbitMQ would start without the plugin, and only publishers would notice that it is missing.
    """
    for plugin in in_use or ():
        # The plugin runs for as long as one of these is listed: itself, or a plugin that depends on it. So it
        # stops on a member whose edit removes one of them and leaves none.
        sources = set(plugin["brought_by"])
        if not any(sources & change.disabled and not sources & change.enabled for change in _changes(o)):
            continue
        consequence = f"the plugin {plugin['name']} would be disabled"
        if plugin["holds_data"]:
            yield f"{consequence}, and what it holds in Mnesia would be lost. To do: keep it enabled, or first {DRAIN}"
        if exchanges := ", ".join(f"{count} of the type {kind}" for kind, count in sorted(plugin["exchanges"].items())):
            yield (
                f"{consequence}, and its exchanges would stop routing: {exchanges}. "
                "To do: keep it enabled, or delete them first"
            )


def warnings(o: Observed, in_use: InUse) -> Iterator[str]:
    """Yield one warning, which names the plugins to be disabled, if the brokers did not report what depends on them.

    `refusals` then has nothing to check. The change is still allowed, because disabling a plugin may be what fixes
    members that do not boot. Call this only if `disabled(o)` is not empty.
    """
    if in_use is None:
        names = ", ".join(disabled(o))
        yield f"the brokers do not tell whether exchanges or data depend on {names}; those would stop working"


def _changes(o: Observed) -> list[PluginChange]:
    return [seat.plugins for seat in o.deployment.seats if seat.deployed]
