"""Where the operator's `rabbitmq.conf` meets the generated one: which side wins, and a warning if it is ours."""

import re
from collections.abc import Iterable, Iterator, Mapping

from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf.failure_detector import POLL_INTERVAL, POLL_MILLISECONDS
from rmqcluster.broker.conf.findings import Findings
from rmqcluster.broker.conf.operator_conf import ConfSetting

_RECONCILIATION = "quorum_queue.continuous_membership_reconciliation"
_LEVELS = ("debug", "info", "notice", "warning", "error", "critical", "none")
_GROUP = "quorum_queue.initial_cluster_size"
RELAXED_CHECKS = "quorum_queue.property_equivalence.relaxed_checks_on_redeclaration"
TRANSIENT_QUEUES = "deprecated_features.permit.transient_nonexcl_queues"
MQTT_QUEUE_TYPE = "mqtt.durable_queue_type"
STATISTICS = "collect_statistics"
# Generated keys that are only defaults, with the values that the operator may give instead.
_DEFAULTS = {
    "log.console.level": ("|".join(_LEVELS), f"one of {', '.join(_LEVELS)}"),
    _GROUP: (r"[1-9][0-9]{0,8}", "a whole number from 1"),
    f"{_RECONCILIATION}.interval": (r"[1-9][0-9]{0,11}", "a number of milliseconds"),
    POLL_INTERVAL: (r"[1-9][0-9]{0,11}|\$\(.+\)", "a number of milliseconds"),
    RELAXED_CHECKS: ("true|false", "true or false"),
    TRANSIENT_QUEUES: ("true|false", "true or false"),
    MQTT_QUEUE_TYPE: (r"classic|quorum|\$\(.+\)", "classic or quorum"),
    STATISTICS: ("none|coarse|fine", "none, coarse or fine"),
}
_PRINTED = "rmqcluster reads the broker's log and prints it (RMQCLUSTER_LOG chooses text or json); remove it"
_INSTEAD = {
    "log.console": _PRINTED,
    "log.console.use_colors": _PRINTED,
    "log.file": _PRINTED,
    "loopback_users.guest": "there is no account guest; use MQ_ADMIN_USER",
    "management.tcp.port": "set RMQCLUSTER_MANAGEMENT_PORT instead",
    "management.ssl.port": "set RMQCLUSTER_MANAGEMENT_TLS_PORT instead",
    "net_ticktime": "it is shorter than the grace period; remove it, or lower RMQCLUSTER_PEER_TIMEOUT_SECONDS",
    _GROUP: "rmqcluster would add the replicas that RMQCLUSTER_SIZE calls for; use x-quorum-initial-group-size",
    f"{_RECONCILIATION}.auto_remove": "only `rmqcluster forget` removes the replicas of a member; remove it",
}
_TLS_FILES = {"cacertfile": "RMQCLUSTER_TLS_CA", "certfile": "RMQCLUSTER_TLS_CERT", "keyfile": "RMQCLUSTER_TLS_KEY"}
_OF_OFFICIAL_IMAGE = "10-defaults.conf"  # not the operator's, who cannot act on a warning about it
_SWITCH = {"on": "true", "off": "false"}


def unset_in_words(key: str) -> str:
    """What holds while the operator does not set this key."""
    if key == POLL_INTERVAL:
        return f"{POLL_MILLISECONDS} (rmqcluster's default)"
    if key == "net_ticktime":
        return "follows RMQCLUSTER_PEER_TIMEOUT_SECONDS"
    return "rmqcluster's default" if key in _DEFAULTS and key not in (TRANSIENT_QUEUES, MQTT_QUEUE_TYPE) else "not set"


def applied(operators: Iterable[ConfSetting], generated: str) -> str:
    """The generated file without the defaults that the operator has replaced."""
    ours = _values(generated)
    replaced = {key for key, one in _last(operators).items() if key in ours and _wins(one, ours[key])}
    return "".join(line for line in generated.splitlines(keepends=True) if line.split(" = ")[0] not in replaced)


def check(operators: Iterable[ConfSetting], generated: str, settings: Settings, found: Findings) -> None:
    """Report each of the operator's settings that does not take effect."""
    given, ours = [one for one in operators if one.file.name != _OF_OFFICIAL_IMAGE], _values(generated)
    last = _last(given)
    for key, one in last.items():
        if key in _DEFAULTS and key in ours and not re.fullmatch(_DEFAULTS[key][0], one.value):
            found.mistakes.append(f"{one.place}: {one.shown} is not valid; give {_DEFAULTS[key][1]}")
        elif key in ours and not _wins(one, ours[key]) and _switch(one.value) != _switch(ours[key]):
            instead = _INSTEAD.get(key, "rmqcluster depends on its own value; remove it")
            if variable := _TLS_FILES.get(key.rpartition(".")[2]):
                instead = f"with RMQCLUSTER_TLS the file is {variable}"
            found.warnings.append(f"{one.place}: {one.shown} is not used; {instead}")
        elif key.startswith("log.file."):
            found.warnings.append(f"{one.place}: {key} is not used; {_PRINTED}")
    found.warnings += [
        f"{one.place}: {one.key} is not used; it is set again in {last[one.key].place}, which wins"
        for one in given
        if one.value != last[one.key].value
    ]
    found.warnings += _amqp_port(last, settings)


def _amqp_port(last: Mapping[str, ConfSetting], settings: Settings) -> Iterator[str]:
    listeners = [one for key, one in last.items() if key.startswith("listeners.tcp.")]
    if listeners and all(one.value.rpartition(":")[2] != str(settings.amqp_port) for one in listeners):
        yield (
            f"{listeners[0].place}: {listeners[0].shown} moves AMQP away from port {settings.amqp_port}, where "
            "rmqcluster expects it; set RABBITMQ_NODE_PORT instead"
        )


def _wins(one: ConfSetting, ours: str) -> bool:
    if one.key not in _DEFAULTS or not re.fullmatch(_DEFAULTS[one.key][0], one.value):
        return False
    return one.key != _GROUP or int(one.value) >= int(ours)


def _last(operators: Iterable[ConfSetting]) -> dict[str, ConfSetting]:
    return {one.key: one for one in operators}


def _values(generated: str) -> dict[str, str]:
    return dict(line.split(" = ", 1) for line in generated.splitlines() if " = " in line)


def _switch(value: str) -> str:
    return _SWITCH.get(value, value)
