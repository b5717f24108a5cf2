"""The operator's definitions file: read, checked before anything starts, and never trusted further.

A file that a broker would refuse half-way leaves a half-provisioned cluster, so everything that 3.10 to 4.3
refuse is refused here, with its place in the file.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path

from rmqcluster.base.config import files, parse
from rmqcluster.base.config.settings import Paths
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.upkeep import listed as listed_names
from rmqcluster.errors import ConfigurationError

SHIPPED_VHOST = "/fog"  # in the shipped files; it stands for the one that RMQCLUSTER_VHOST names
PROBLEMS_MAX = 200  # of one kind: a generated file may repeat its mistake in every row
_STOCK_VHOST = "/"  # a stock broker has it, so files that were written for one do not list it
_SECTIONS = ("vhosts", "users", "permissions", "topic_permissions", "parameters", "global_parameters", "policies")
_TOPOLOGY = ("queues", "exchanges", "bindings")
_NAMED = ("vhosts", "users", "policies", "queues", "exchanges")
_IN_VHOST = ("permissions", "topic_permissions", "parameters", "policies", "queues", "exchanges", "bindings")
_PLAIN = frozenset(
    {"rabbit_version", "rabbitmq_version", "product_name", "product_version", "rabbitmq_definition_format"}
    | {"explanation", "original_cluster_name", "original_vhost_name", "metadata", "default_queue_type", "description"}
    | {"limits"}
)
_IDENTITY = {
    "permissions": ("vhost", "user"),
    "topic_permissions": ("vhost", "user", "exchange"),
    "parameters": ("vhost", "component", "name"),
    "bindings": ("vhost", "source", "destination_type", "destination", "routing_key", "arguments"),
}
# Without them an import ends half-way, with an obscure message (measured on 3.10.8).
_DEFAULTS: dict[str, dict[str, object]] = {
    "queues": {"auto_delete": False},
    "exchanges": {"durable": True, "auto_delete": False},
}
# What RabbitMQ creates in every virtual host.
BUILT_IN = frozenset(f"amq.{name}" for name in ("direct", "fanout", "headers", "match", "topic", "rabbitmq.trace"))
# Components, exchange types and policy keys that need a plugin, and the part that its name has in all versions.
_OF_PLUGINS = {
    "federation-upstream": "federation",
    "federation-upstream-set": "federation",
    "shovel": "shovel",
    "x-consistent-hash": "consistent_hash_exchange",
    "x-delayed-message": "delayed_message_exchange",
    "x-federation-upstream": "federation",
    "x-jms-topic": "jms_topic_exchange",
    "x-random": "random_exchange",
    "x-recent-history": "recent_history_exchange",
}

Definitions = dict[str, list[dict[str, object]]]


def load(path: Path, vhost: str = SHIPPED_VHOST) -> Definitions | None:
    """The checked content; None if the default file does not exist (nothing to provision).

    `vhost` is the configured one. Raises ConfigurationError with a line for each problem, naming file and place.
    """
    definitions, problems = read(path, vhost)
    _refuse(path, problems)
    return definitions


def read(path: Path, vhost: str = SHIPPED_VHOST) -> tuple[Definitions | None, list[str]]:
    """As `load`, but if the rows are well-formed it returns them with their problems, for further checks."""
    try:
        path.stat()
    except FileNotFoundError:
        if path == Paths().definitions:
            return None, []
        raise ConfigurationError(f"RMQCLUSTER_DEFINITIONS: {path} does not exist.") from None
    except OSError as error:
        raise ConfigurationError(f"RMQCLUSTER_DEFINITIONS: {path} cannot be read: {error.strerror}.") from error
    text = files.read_text(path)
    try:
        definitions, problems = _examined(parse_json(text), vhost)
    except json.JSONDecodeError as error:
        raise ConfigurationError(
            f"{path}: not JSON, line {error.lineno} column {error.colno}: {error.msg}. Correct it."
        ) from error
    except ValueError as error:
        definitions, problems = None, [str(error)]
    if definitions is None:
        _refuse(path, problems)
    return definitions, problems


def in_file(path: Path, problems: Iterable[str]) -> list[str]:
    """One printable line for each."""
    rest = iter(problems)
    lines = [f"{path}: {printable(problem, 600)}" for problem in islice(rest, PROBLEMS_MAX)]
    return lines if next(rest, None) is None else [*lines, f"{path}: there are more; correct these first"]


def _refuse(path: Path, problems: Iterable[str]) -> None:
    if lines := in_file(path, problems):
        raise ConfigurationError("\n".join(lines))


def repeated_key(path: Path) -> str | None:
    """For a file that `load` accepts: a message if one object has a key twice, of which only the last counts."""
    try:
        parse_json(files.read_text(path), unique_keys=True)
    except ValueError as error:
        return f"{path}: {error}"
    return None


def identity(section: str, row: Mapping[str, object]) -> str:
    """Equal for two rows that define the same thing."""
    return json.dumps([row.get(key) or None for key in _IDENTITY.get(section, ("vhost", "name"))], sort_keys=True)


def with_vhost(definitions: Definitions, vhost: str) -> Definitions:
    """A copy that lists this virtual host."""
    listed = definitions.get("vhosts", [])
    return {**definitions, "vhosts": listed if any(x["name"] == vhost for x in listed) else [*listed, {"name": vhost}]}


def check(document: object, vhost: str = SHIPPED_VHOST) -> Definitions:
    """Raises ValueError with a line for each problem: its place, and what is wrong."""
    definitions, problems = _examined(document, vhost)
    if definitions is None or problems:
        raise ValueError("\n".join(problems))
    return definitions


def _examined(document: object, vhost: str) -> tuple[Definitions | None, list[str]]:
    """Without definitions if their shape is wrong: any further problem might only follow from that."""
    if not isinstance(document, dict):
        return None, ["the file must be a JSON object"]
    sections = [name for name in (*_SECTIONS, *_TOPOLOGY) if name in document]
    unknown = sorted(name[:80] for name in set(document) - {*sections} - _PLAIN)[: PROBLEMS_MAX + 1]
    malformed = [
        f"unknown section {name!r}; {parse.meant(name, _SECTIONS + _TOPOLOGY) or 'remove it'}" for name in unknown
    ]
    malformed += [problem for name in sections for problem in _of_section(name, document[name])]
    if malformed:
        return None, malformed
    definitions = {name: [{**_DEFAULTS.get(name, {}), **row} for row in document[name]] for name in sections}
    definitions = _placed(definitions, document, vhost)
    if _STOCK_VHOST in _named_vhosts(definitions):
        definitions = with_vhost(definitions, _STOCK_VHOST)
    problems = list(_of_vhosts(definitions))
    for index, row in enumerate(definitions.get("queues", [])):
        problems += [f"queues[{index}] ({row['name']}): {words}" for words in _of_queue(row)]
    return definitions, [*problems, *_of_bindings(definitions)]


def _of_vhosts(definitions: Definitions) -> Iterator[str]:
    vhosts = {row["name"] for row in definitions.get("vhosts", [])}
    places: dict[object, list[str]] = {}
    for section in _IN_VHOST:
        for index, row in enumerate(definitions.get(section, [])):
            if row.get("vhost") is None:
                yield f'{section}[{index}]: has no "vhost"; name one of those that the file lists'
            elif row["vhost"] not in vhosts:
                places.setdefault(row["vhost"], []).append(f"{section}[{index}]")
    for name, rows in places.items():
        yield f"{_several(rows)}: vhost {name!r} is not among the file's vhosts; add it there, or correct it"


def _several(places: list[str]) -> str:
    return listed_names(tuple(places), 20)


def _placed(definitions: Definitions, document: Mapping[str, object], vhost: str) -> Definitions:
    """With every row in a virtual host. The configured one gets the rows that name none, and the shipped topology."""
    listed = [row["name"] for row in definitions.get("vhosts", [])]
    named = _named_vhosts(definitions)
    # The export of one virtual host lists none, though its policies may name the one that they came from.
    in_topology = {row.get("vhost") for section in _TOPOLOGY for row in definitions.get(section, [])}
    is_export = not listed and in_topology == {None} and len(named) <= 2
    moved = named if is_export else {None} if vhost in listed else {None, SHIPPED_VHOST}
    about = listed or (list(named) if _STOCK_VHOST in named and not is_export else [])
    if about and {vhost, SHIPPED_VHOST}.isdisjoint(about):
        return definitions  # the file is about other virtual hosts: a row that names none has forgotten it
    placed = dict(definitions)
    for section in placed.keys() & _IN_VHOST:
        placed[section] = [{**row, "vhost": vhost} if row.get("vhost") in moved else row for row in placed[section]]
    if listed:
        placed["vhosts"] = [{**row, "name": vhost} if row["name"] in moved else row for row in placed["vhosts"]]
    elif named & {vhost, *moved}:
        metadata = document.get("metadata")  # with its default queue type
        placed["vhosts"] = [{"name": vhost, **({"metadata": metadata} if isinstance(metadata, dict) else {})}]
    return placed


def _named_vhosts(definitions: Definitions) -> set[object]:
    return {row.get("vhost") for section in _IN_VHOST for row in definitions.get(section, [])}


def _of_section(name: str, rows: object) -> Iterator[str]:
    if not isinstance(rows, list):
        yield f"{name}: must be a list"
        return
    for index, row in enumerate(rows):
        if not isinstance(row, dict):
            yield f"{name}[{index}]: must be an object"
            continue
        if name in _NAMED and (not isinstance(row.get("name"), str) or not row["name"]):
            yield f"{name}[{index}]: has no name"
        for key in ("vhost", "user", "source", "destination", "destination_type"):
            if isinstance(row.get(key), list | dict):
                yield f'{name}[{index}]: "{key}" must be one name in quotes'
        if not isinstance(row.get("arguments", {}), dict):
            yield f"{name}[{index}]: arguments must be an object"


def _of_queue(row: Mapping[str, object]) -> Iterator[str]:
    arguments = row.get("arguments", {})
    assert isinstance(arguments, dict)
    if row.get("durable") is not True:
        yield 'must be durable (RabbitMQ 4.3 has no other permanent queues); give it "durable": true'
    if "x-queue-mode" in arguments or arguments.get("x-queue-version") == 1:
        yield "x-queue-mode and x-queue-version 1 are refused by RabbitMQ 4.3: remove them"
    if arguments.get("x-queue-type") == "quorum" and (row.get("auto_delete") or row.get("exclusive")):
        yield "a quorum queue can be neither auto_delete nor exclusive"
    for name in ("x-max-length", "x-max-length-bytes", "x-delivery-limit", "x-message-ttl", "x-expires"):
        value = arguments.get(name, 0)
        if isinstance(value, bool) or not isinstance(value, int):
            yield f"{name} must be a whole number, not {value!r}"


def _of_bindings(definitions: Definitions) -> Iterator[str]:
    known = {
        kind: {(row.get("vhost"), row["name"]) for row in definitions.get(section, [])}
        for kind, section in (("queue", "queues"), ("exchange", "exchanges"))
    }
    places: dict[str, list[str]] = {}
    for index, row in enumerate(definitions.get("bindings", [])):
        place, vhost, kind = f"bindings[{index}]", row.get("vhost"), row.get("destination_type")
        ends = [("exchange", row.get("source"))]
        if isinstance(kind, str) and kind in known:
            ends.insert(0, (kind, row.get("destination")))
        else:
            yield f"{place}: destination_type must be queue or exchange, not {kind!r}"
        for end, name in ends:
            if (vhost, name) not in known[end] and not (end == "exchange" and name in BUILT_IN):
                places.setdefault(_undefined(end, name, vhost), []).append(place)
        if not isinstance(row.get("routing_key"), str):
            yield f"{place}: has no routing_key"
    yield from (f"{_several(rows)}: {words}" for words, rows in places.items())


def _undefined(kind: object, name: object, vhost: object) -> str:
    why = " (RabbitMQ's export may leave out internal ones)" if kind == "exchange" else ""
    return f"there is no {kind} named {name!r} in {vhost!r}{why}; define it, or remove its bindings"


def check_users(file: Path, definitions: Definitions, accounts: Collection[str]) -> None:
    """Raises ConfigurationError for a user that the definitions need and that is not configured."""
    users = {row["name"] for row in definitions.get("users", [])}.union(accounts)
    problems = (
        f"{section}[{index}]: there is no user {row.get('user')!r}. Add it to the file's users, or remove the row."
        for section in ("permissions", "topic_permissions")
        for index, row in enumerate(definitions.get(section, []))
        if row.get("user") not in users
    )
    _refuse(file, problems)


def check_plugins(file: Path, definitions: Definitions, plugins: Collection[str]) -> None:
    """Raises ConfigurationError for the plugins that the definitions need and that are not enabled."""
    problems: dict[str, str] = {}
    for place, feature in _features(definitions):
        if plugin := lacking_plugin(feature, plugins):
            problems.setdefault(
                plugin, f"{place}: {feature} needs {plugin}. Add that to enabled_plugins on all members."
            )
    _refuse(file, problems.values())


def lacking_plugin(feature: str, plugins: Collection[str]) -> str | None:
    """The plugin that a component, an exchange type or a policy key needs, if it is not among these."""
    wanted = _OF_PLUGINS.get(feature)
    return None if wanted is None or any(wanted in name for name in plugins) else f"rabbitmq_{wanted}"


def _features(definitions: Definitions) -> Iterator[tuple[str, str]]:
    """Features that may need a plugin, with their place."""
    for section, key in (("parameters", "component"), ("exchanges", "type")):
        for index, row in enumerate(definitions.get(section, [])):
            yield f"{section}[{index}]", str(row.get(key))
    for index, row in enumerate(definitions.get("policies", [])):
        policy = row.get("definition")
        yield from ((f"policies[{index}]", key) for key in (policy if isinstance(policy, dict) else ()))
