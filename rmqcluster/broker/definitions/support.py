"""Knows the policy keys and queue arguments that some releases of RabbitMQ import and others refuse. Pure."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.definitions.reading import lacking_plugin
from rmqcluster.cluster.core.versions import is_older, series

# The policy keys of classic mirrored queues.
MIRRORING = (
    *("ha-mode", "ha-params", "ha-sync-mode", "ha-sync-batch-size"),
    *("ha-promote-on-shutdown", "ha-promote-on-failure"),
)


@dataclass(frozen=True, slots=True)
class _Releases:
    """The range of releases that accept a key. If `value` is set, the others refuse only that value of it."""

    since: str = "0.0.0"
    before: str | None = None
    value: object = None

    def refuse(self, version: str, value: object) -> bool:
        """Tell whether this version refuses the key with this value."""
        is_outside = is_older(version, self.since) or (self.before is not None and not is_older(version, self.before))
        return is_outside and self.value in (None, value)


# From the policy validators and the queue types' capabilities in RabbitMQ's source.
_POLICY_KEYS = {
    **dict.fromkeys(MIRRORING, _Releases(before="4.0.0")),
    "queue-master-locator": _Releases(before="4.3.0"),
    "consumer-timeout": _Releases(since="3.12.0"),
    **dict.fromkeys(("target-group-size", "stream-filter-size-bytes"), _Releases(since="3.13.0")),
    "delivery-limit": _Releases(since="4.0.0", value=-1),
    "consumer-disconnected-timeout": _Releases(since="4.3.0"),
    **dict.fromkeys(("delayed-retry-type", "delayed-retry-min", "delayed-retry-max"), _Releases(since="4.3.1")),
    "member-placement-tag": _Releases(since="4.4.0"),
}
# By queue type and argument.
_ARGUMENTS = {
    ("classic", "x-queue-version"): _Releases(before="4.3.0", value=1),
    ("classic", "x-queue-master-locator"): _Releases(before="4.3.0"),  # The import succeeds, but omits the queue.
    ("classic", "x-queue-leader-locator"): _Releases(since="4.0.0"),
    **{(kind, "x-consumer-timeout"): _Releases(before="4.3.2") for kind in ("classic", "stream")},
}


@dataclass(frozen=True, slots=True)
class Target:
    """The cluster into which definitions are to be imported. An unknown version or plugin list refuses nothing."""

    version: str
    plugins: Collection[str] | None

    def is_at_least(self, release: str) -> bool:
        """Tell whether the cluster is known to run this release or a later one."""
        return series(self.version) is not None and not is_older(self.version, release)

    def lacks(self, feature: object) -> str | None:
        """Return the plugin that an exchange type, a parameter's component or a policy key needs, if it is not
        enabled.
        """
        return None if self.plugins is None else lacking_plugin(str(feature), self.plugins)

    def refused_keys(self, policy: Mapping[str, Any]) -> list[str]:
        """Return the keys of a policy's definition that the cluster would refuse."""
        return [key for key, value in policy.items() if self.lacks(key) or self._refuses(_POLICY_KEYS.get(key), value)]

    def refused_arguments(self, arguments: Mapping[str, Any]) -> list[str]:
        """Return the arguments of a queue that the cluster would refuse."""
        kind = str(arguments.get("x-queue-type", "classic"))
        return [key for key, value in arguments.items() if self._refuses(_ARGUMENTS.get((kind, key)), value)]

    def _refuses(self, accepting: _Releases | None, value: object) -> bool:
        return accepting is not None and series(self.version) is not None and accepting.refuse(self.version, value)
