"""What the cluster is known to refuse of a row of a backup, and what is left of the row then. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.broker.definitions.support import Target
from rmqcluster.operate.backup.contents import Row

_FEATURE = {"parameters": "component", "exchanges": "type"}


@dataclass(frozen=True, slots=True)
class RowRefusal:
    reason: str
    rest: Row | None = None  # a policy that mirrors may also dead-letter, so it loses only the refused keys
    plugin: str | None = None  # whose absence is the cause


def foreseen(section: str, row: Row, target: Target) -> RowRefusal | None:
    if section in _FEATURE and (plugin := target.lacks(row.get(_FEATURE[section]))):
        return RowRefusal(_needs(row[_FEATURE[section]], plugin), plugin=plugin)
    if section == "queues" and (keys := target.refused_arguments(row.get("arguments") or {})):
        return RowRefusal(_refuses(target, keys), {**row, "arguments": _without(row["arguments"], keys)})
    if section == "policies":
        return _of_policy(row, target)
    if row.get("component") == "operator_policy" and isinstance(row.get("value"), dict):
        refusal = _of_policy(row["value"], target)
        return refusal and RowRefusal(refusal.reason, refusal.rest and {**row, "value": refusal.rest})
    return None


def _of_policy(policy: Row, target: Target) -> RowRefusal | None:
    definition = policy.get("definition")
    if not isinstance(definition, dict) or not (keys := target.refused_keys(definition)):
        return None
    plugins = {key: plugin for key in keys if (plugin := target.lacks(key))}
    reasons = [_needs(key, plugin) for key, plugin in plugins.items()]
    if of_version := [key for key in keys if key not in plugins]:
        reasons.append(_refuses(target, of_version))
    kept = _without(definition, keys)
    rest = {**policy, "definition": kept} if kept else None
    return RowRefusal("; ".join(reasons), rest, next(iter(plugins.values()), None))


def _needs(feature: str, plugin: str) -> str:
    return f"{feature} needs {plugin} in enabled_plugins on all members"


def _refuses(target: Target, keys: list[str]) -> str:
    return f"RabbitMQ {target.version} refuses {', '.join(sorted(keys))}"


def _without(given: Mapping[str, Any], keys: list[str]) -> Row:
    return {key: value for key, value in given.items() if key not in keys}
