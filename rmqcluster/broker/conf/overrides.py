"""Decides who wins if the operator's `rabbitmq.conf` and our generated file set the same key.

The generated file is read last, so it normally wins, and the operator gets a warning if the values differ. Some
generated keys are only defaults. They are removed from our file if the operator has set a valid value, except that the
initial number of replicas cannot be lowered.

Throughout this file, `operators` are the operator's settings, and `generated` is the text of our file.
"""

import re
from collections.abc import Iterable, Iterator, Mapping

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf.failure_detector import POLL_INTERVAL, POLL_MILLISECONDS
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.conf.listeners import PROMETHEUS_ADDRESSES, PROMETHEUS_LOGIN
from rmqcluster.broker.conf.operator_conf import ConfSetting

_RECONCILIATION = "quorum_queue.continuous_membership_reconciliation"
_LEVELS = ("debug", "info", "notice", "warning", "error", "critical", "none")
_GROUP = "quorum_queue.initial_cluster_size"
RELAXED_CHECKS = "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration"
TRANSIENT_QUEUES = "deprecated_features.permit.transient_nonexcl_queues"
MQTT_QUEUE_TYPE = "mqtt.durable_queue_type"
DEFAULT_QUEUE_TYPE = "default_queue_type"
STATISTICS = "collect_statistics"
# The generated keys that are only defaults. Each has a pattern for the values that the operator may set, and a
# description of those values for the error message.
_DEFAULTS = {
    "log.console.level": ("|".join(_LEVELS), f"one of {', '.join(_LEVELS)}"),
    _GROUP: (r"[1-9][0-9]{0,8}", "a whole number from 1"),
    f"{_RECONCILIATION}.interval": (r"[1-9][0-9]{0,11}", "a number of milliseconds"),
    POLL_INTERVAL: (r"[1-9][0-9]{0,11}|\$\(.+\)", "a number of milliseconds"),
    RELAXED_CHECKS: ("true|false", "true or false"),
    TRANSIENT_QUEUES: ("true|false", "true or false"),
    MQTT_QUEUE_TYPE: (r"classic|quorum|\$\(.+\)", "classic or quorum"),
    PROMETHEUS_LOGIN: ("true|false", "true or false"),
    **dict.fromkeys(PROMETHEUS_ADDRESSES, (r".+", "an IP address")),
    DEFAULT_QUEUE_TYPE: (r".+", "a type of queue"),
    STATISTICS: ("none|coarse|fine", "none, coarse or fine"),
}
_PRINTED = "rmqcluster reads the broker's log and prints it (RMQCLUSTER_LOG chooses text or json); remove it"
# The advice for an operator whose value for this key is ignored.
_INSTEAD = {
    "log.console": _PRINTED,
    "log.console.use_colors": _PRINTED,
    "log.file": _PRINTED,
    "loopback_users.guest": "there is no account guest; use MQ_ADMIN_USER",
    "management.tcp.port": "set RMQCLUSTER_MANAGEMENT_PORT instead",
    "management.ssl.port": "set RMQCLUSTER_MANAGEMENT_TLS_PORT instead",
    "net_ticktime": "it is shorter than the grace period; remove it, or lower RMQCLUSTER_PEER_TIMEOUT_SECONDS",
    _GROUP: "rmqcluster would add the replicas that RMQCLUSTER_SIZE and RMQCLUSTER_REPLICAS_MAX call for; "
    "use x-quorum-initial-group-size",
    f"{_RECONCILIATION}.auto_remove": "only `rmqcluster forget` removes the replicas of a member; remove it",
}
_TLS_FILES = {"cacertfile": "RMQCLUSTER_TLS_CA", "certfile": "RMQCLUSTER_TLS_CERT", "keyfile": "RMQCLUSTER_TLS_KEY"}
# This file comes with the official image. The operator did not write it, and could not act on a warning about it.
_OF_OFFICIAL_IMAGE = "10-defaults.conf"
_SWITCH = {"on": "true", "off": "false"}


def unset_in_words(key: str) -> str:
    """Describe what applies while the operator does not set this key, for showing a change of the configuration."""
    if key == POLL_INTERVAL:
        return f"{POLL_MILLISECONDS} (rmqcluster's default)"
    if key in (PROMETHEUS_LOGIN, *PROMETHEUS_ADDRESSES):
        return "follows RMQCLUSTER_HTTP_LOGIN"
    if key == "net_ticktime":
        return "follows RMQCLUSTER_PEER_TIMEOUT_SECONDS"
    is_optional = key in (TRANSIENT_QUEUES, MQTT_QUEUE_TYPE, DEFAULT_QUEUE_TYPE)
    return "rmqcluster's default" if key in _DEFAULTS and not is_optional else "not set"


def applied(operators: Iterable[ConfSetting], generated: str) -> str:
    """Return the generated text without those defaults that the operator has replaced."""
    our_values = _values(generated)
    replaced_keys = {
        key for key, setting in _last(operators).items() if key in our_values and _wins(setting, our_values[key])
    }
    return "".join(line for line in generated.splitlines(keepends=True) if line.split(" = ")[0] not in replaced_keys)


def check(operators: Iterable[ConfSetting], generated: str, settings: Settings, found: Findings) -> None:
    """Add to `found` the operator's settings that do not take effect. The official image's own file is skipped.

    An invalid value for one of our defaults is a mistake. There is a warning for a setting that our file or a later
    line overrides, and for one that moves the AMQP port.
    """
    own_settings = [setting for setting in operators if setting.file.name != _OF_OFFICIAL_IMAGE]
    our_values = _values(generated)
    effective = _last(own_settings)
    for key, setting in effective.items():
        if key in _DEFAULTS and key in our_values and not re.fullmatch(_DEFAULTS[key][0], setting.value):
            found.mistakes.append(f"{setting.place}: {setting.shown} is not valid; give {_DEFAULTS[key][1]}")
        elif (
            key in our_values
            and not _wins(setting, our_values[key])
            and _switch(setting.value) != _switch(our_values[key])
        ):
            advice = _INSTEAD.get(key, "rmqcluster depends on its own value; remove it")
            if variable := _TLS_FILES.get(key.rpartition(".")[2]):
                advice = f"with RMQCLUSTER_TLS the file is {variable}"
            found.warnings.append(f"{setting.place}: {setting.shown} is not used; {advice}")
        elif key.startswith("log.file."):
            found.warnings.append(f"{setting.place}: {key} is not used; {_PRINTED}")
    found.warnings += [
        f"{setting.place}: {setting.key} is not used; it is set again in {effective[setting.key].place}, which wins"
        for setting in own_settings
        if setting.value != effective[setting.key].value
    ]
    found.warnings += _amqp_port(effective, settings)


def _amqp_port(effective: Mapping[str, ConfSetting], settings: Settings) -> Iterator[str]:
    """Yield a warning if the operator has configured AMQP listeners, and none is on the port that rmqcluster uses."""
    listeners = [setting for key, setting in effective.items() if key.startswith("listeners.tcp.")]
    if listeners and all(setting.value.rpartition(":")[2] != str(settings.amqp_port) for setting in listeners):
        yield (
            f"{listeners[0].place}: {listeners[0].shown} moves AMQP away from port {settings.amqp_port}, where "
            "rmqcluster expects it; set RABBITMQ_NODE_PORT instead"
        )


def _wins(setting: ConfSetting, our_value: str) -> bool:
    """Tell whether the operator's setting replaces our value.

    It does if our value is only a default and the operator's is valid. The number of replicas can only be raised.
    """
    if setting.key not in _DEFAULTS or not re.fullmatch(_DEFAULTS[setting.key][0], setting.value):
        return False
    return setting.key != _GROUP or int(setting.value) >= int(our_value)


def _last(operators: Iterable[ConfSetting]) -> dict[str, ConfSetting]:
    """Return the last setting of each key, which is the one that takes effect."""
    return {setting.key: setting for setting in operators}


def _values(generated: str) -> dict[str, str]:
    """Parse the generated text into its values by key."""
    return dict(line.split(" = ", 1) for line in generated.splitlines() if " = " in line)


def _switch(value: str) -> str:
    """Normalise `on` and `off` to `true` and `false`, so that two values can be compared."""
    return _SWITCH.get(value, value)
