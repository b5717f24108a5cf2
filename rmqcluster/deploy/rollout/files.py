"""Compares configuration files and settings for the plan of a rollout. Pure.

It describes what has changed, and finds the deprecated features that a configuration permits. The values of a `.conf`
setting are left out if its key or its value looks like a secret.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.broker.conf import operator_conf, overrides, plugins
from rmqcluster.broker.conf.operator_conf import ConfSetting
from rmqcluster.deploy.rollout.model import PluginChange
from rmqcluster.errors import ConfigurationError

_PERMIT = "deprecated_features.permit."
# RabbitMQ records a denied feature as a feature flag, which a starting broker copies from its peers. From 4.3.2
# on, a broker that permits the feature lifts its peers' denial instead.
_STAYS_DENIED = "before RabbitMQ 4.3.2, a denied feature stays denied until all members are stopped together"
_GRACE_PERIOD = "clients of a lost host now wait that long, and a shorter stall costs nothing"
REDIS_STARTS_EMPTY = "on another host it starts empty, which ends any pause of automatic actions"


def file_differences(name: str, before: bytes | None, after: bytes) -> list[str]:
    """Return the lines that describe how a file has changed. `before` is None for a new file.

    The caller knows that the file has changed, so there is always at least one line. Only `.conf` files and
    `enabled_plugins` are described in detail.
    """
    if before is None:
        return [f"{name}: added"]
    details: list[str] = []
    # Give no details of a file that cannot be parsed, because any of its lines may be part of a secret.
    with suppress(ConfigurationError):
        if name.endswith(".conf"):
            details = _changed_settings(_settings(name, before), _settings(name, after))
        elif name == "enabled_plugins":
            details = _changed_plugins(_plugins(name, before), _plugins(name, after))
    return [f"{name}: {line}" for line in details or ["changed"]]


def setting_differences(name: str, old: str | None, new: str | None, *, is_secret: bool) -> list[str]:
    """Return a plan's lines for a variable, if its value changes. None means that it is not set."""
    if old == new:
        return []
    if not is_secret:
        change = f"{old or 'not set'} -> {new or 'not set'}"
    elif old and new:
        change = "changed"
    else:
        change = "set" if new else "removed"
    return [f"{name}: {change}", *setting_notes(name, new or "")]


def setting_notes(name: str, wanted: str) -> list[str]:
    """Return the explanations that a plan adds when the variable `name` changes to the value `wanted`."""
    if (name, wanted) == (table.PEER_TIMEOUT.name, table.PEER_TIMEOUT.default):
        return [f"{name}: {_GRACE_PERIOD}"]
    if name != table.TRANSIENT_QUEUES.name:
        return []
    is_permitted = Reader({name: wanted}, None, lenient=False).optional(table.TRANSIENT_QUEUES)
    return [f"{name}: {_STAYS_DENIED}"] if is_permitted else []


def plugin_change(before: bytes | None, after: bytes) -> PluginChange:
    """Compare two versions of `enabled_plugins`.

    If one cannot be parsed, return no change, because validation reports that mistake.
    """
    try:
        old_plugins, new_plugins = (
            frozenset(_plugins("enabled_plugins", content)) for content in (before or b"", after)
        )
    except ConfigurationError:
        return PluginChange()
    return PluginChange(old_plugins - new_plugins, new_plugins)


def permitted_features(conf: str | bytes, variables: Mapping[str, str] | None = None) -> frozenset[str]:
    """Return the deprecated features that this `rabbitmq.conf` and these variables permit.

    If the file cannot be parsed, return none, because validation reports that mistake.
    """
    try:
        settings = _settings("rabbitmq.conf", conf.encode() if isinstance(conf, str) else conf)
    except ConfigurationError:
        return frozenset()
    true_keys = [key for key, setting in settings.items() if setting.value == "true"]
    wants_transient_queues = Reader(variables or {}, None, lenient=False).optional(table.TRANSIENT_QUEUES)
    if wants_transient_queues and overrides.TRANSIENT_QUEUES not in settings:
        true_keys.append(overrides.TRANSIENT_QUEUES)
    return frozenset(key.removeprefix(_PERMIT) for key in true_keys if key.startswith(_PERMIT))


def _settings(name: str, content: bytes) -> dict[str, ConfSetting]:
    """Parse a `.conf` file into its settings by key. Raises ConfigurationError if it is malformed."""
    settings = operator_conf.written_in(Path(name), content)
    # After an unclosed quote, the value's further lines would be taken for keys, and shown in the plan.
    if unclosed := next((setting for setting in settings if setting.value.startswith("'")), None):
        raise ConfigurationError(f"{unclosed.place}: the quotes are not closed. Correct it.")
    return {setting.key: setting for setting in settings}


def _changed_settings(old: dict[str, ConfSetting], new: dict[str, ConfSetting]) -> list[str]:
    """Return a line for each setting that differs, without the values if it is a secret."""
    lines = []
    for key in sorted(old.keys() | new.keys()):
        old_and_new = old.get(key), new.get(key)
        old_value, new_value = (
            _value(setting) if setting else overrides.unset_in_words(key) for setting in old_and_new
        )
        if old_value != new_value:
            lines.append(
                f"{key} changed"
                if any(setting.is_secret for setting in old_and_new if setting)
                else f"{key} {old_value} -> {new_value}"
            )
            if key.startswith(_PERMIT) and new_value != "false" and old_value != "true":
                lines.append(_STAYS_DENIED)
    return lines


def _value(setting: ConfSetting) -> str:
    """Return a setting's value for display, decoded as UTF-8."""
    return setting.value.encode(operator_conf.ENCODING).decode("utf-8", "replace")


def _plugins(name: str, content: bytes) -> set[str]:
    return set(plugins.listed_in(operator_conf.cleaned(Path(name), content)))


def _changed_plugins(old: set[str], new: set[str]) -> list[str]:
    return [
        *(f"{plugin} enabled" for plugin in sorted(new - old)),
        *(f"{plugin} disabled" for plugin in sorted(old - new)),
    ]
