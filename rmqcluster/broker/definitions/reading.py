"""Reads the operator's definitions file, and checks it before anything starts.

A file that a broker refuses half-way through the import leaves a half-provisioned cluster. So the common faults for
which some release from 3.10 to 4.3 would refuse it are refused here, each with its *place* in the file, such as
`queues[3]`. A file that passes can still be refused, for example for a shovel's settings. `mistakes.py` has further
checks, for typos and wrong values.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path

from rmqcluster.base.config import files, parse
from rmqcluster.base.config.settings import Paths
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import listed as listed_names
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.hashing import IMPLIED_ALGORITHM, with_implied_algorithm
from rmqcluster.errors import ConfigurationError

SHIPPED_VHOST = "/fog"  # In the files that rmqcluster ships, this stands for the one that RMQCLUSTER_VHOST names.
FILE_BYTES_MAX = 8 * files.MIB
PROBLEMS_MAX = 200  # the most to report of one kind, since a generated file may repeat its mistake in every row
_STOCK_VHOST = "/"  # Every stock broker has it, so files that were written for one do not list it.
_SECTIONS = ("vhosts", "users", "permissions", "topic_permissions", "parameters", "global_parameters", "policies")
_TOPOLOGY = ("queues", "exchanges", "bindings")
_NAMED = ("vhosts", "users", "policies", "queues", "exchanges")  # sections whose rows need a name
_IN_VHOST = ("permissions", "topic_permissions", "parameters", "policies", "queues", "exchanges", "bindings")
# Top-level keys of an export that are not sections, and are allowed in the file.
_PLAIN = frozenset(
    {"rabbit_version", "rabbitmq_version", "product_name", "product_version", "rabbitmq_definition_format"}
    | {"explanation", "original_cluster_name", "original_vhost_name", "metadata", "default_queue_type", "description"}
    | {"limits"}
)
# The fields that identify a row, for sections where those are not just its vhost and name.
_IDENTITY = {
    "permissions": ("vhost", "user"),
    "topic_permissions": ("vhost", "user", "exchange"),
    "parameters": ("vhost", "component", "name"),
    "bindings": ("vhost", "source", "destination_type", "destination", "routing_key", "arguments"),
}
# Without these fields, an import stops half-way with an obscure message (measured on 3.10.8).
_DEFAULTS: dict[str, dict[str, object]] = {
    "queues": {"durable": True, "auto_delete": False},
    "exchanges": {"durable": True, "auto_delete": False},
}
# The exchanges that RabbitMQ creates in every virtual host.
BUILT_IN = frozenset(f"amq.{name}" for name in ("direct", "fanout", "headers", "match", "topic", "rabbitmq.trace"))
# The types of exchange that ignore a binding's routing key, and the built-in exchanges of those types.
_KEYLESS_TYPES = ("fanout", "headers", "x-random", "x-recent-history")
_KEYLESS_BUILT_IN = ("amq.fanout", "amq.headers", "amq.match")
# Components, exchange types and policy keys that need a plugin, each with the part of that plugin's name which is
# the same in all versions.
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

Definitions = dict[str, list[dict[str, object]]]  # the rows of each section


def load(path: Path, vhost: str = SHIPPED_VHOST) -> Definitions | None:
    """Return the checked definitions, or None if `path` is the default one and does not exist.

    `vhost` is the configured virtual host (RMQCLUSTER_VHOST). Raises ConfigurationError with a line for each problem,
    which names the file and the place.
    """
    definitions, problems = read(path, vhost)
    _refuse(path, problems)
    return definitions


def read(path: Path, vhost: str = SHIPPED_VHOST) -> tuple[Definitions | None, list[str]]:
    """Return the definitions together with their problems, so that the caller can run further checks.

    Unlike `load`, this raises ConfigurationError only if the file is missing, unreadable, not JSON or of the wrong
    shape. A missing file at the default path is no error, and gives None.
    """
    try:
        path.stat()
    except FileNotFoundError:
        if path == Paths().definitions:
            return None, []
        raise ConfigurationError(f"RMQCLUSTER_DEFINITIONS: {path} does not exist.") from None
    except OSError as error:
        raise ConfigurationError(f"RMQCLUSTER_DEFINITIONS: {path} cannot be read: {error.strerror}.") from error
    text = files.read_text(path, FILE_BYTES_MAX)
    try:
        definitions, problems = _examined(parse_json(text), vhost)
    except json.JSONDecodeError as error:
        advice = "Correct it; JSON has no comments or trailing commas" if text.strip() else "The file is empty; fill it"
        raise ConfigurationError(
            f"{path}: not JSON, line {error.lineno} column {error.colno}: {error.msg}. {advice}."
        ) from error
    except ValueError as error:
        definitions = None
        problems = [str(error)]
    if definitions is None:
        _refuse(path, problems)
    return definitions, problems


def in_file(path: Path, problems: Iterable[str]) -> list[str]:
    """Return one printable line for each problem, beginning with the file's path. The list is cut at `PROBLEMS_MAX`."""
    remaining = iter(problems)
    lines = [f"{path}: {printable(problem, 600)}" for problem in islice(remaining, PROBLEMS_MAX)]
    return lines if next(remaining, None) is None else [*lines, f"{path}: there are more; correct these first"]


def _refuse(path: Path, problems: Iterable[str]) -> None:
    """Raise ConfigurationError if there are any problems."""
    if lines := in_file(path, problems):
        raise ConfigurationError("\n".join(lines))


def repeated_key(path: Path) -> str | None:
    """Return a message if an object in the file has a key twice, of which only the last counts. Otherwise None.

    Call it only for a file that `load` accepts.
    """
    try:
        parse_json(files.read_text(path, FILE_BYTES_MAX), unique_keys=True)
    except ValueError as error:
        return f"{path}: {error}"
    return None


def identity(section: str, row: Mapping[str, object]) -> str:
    """Return a text that is equal for two rows of a section exactly if they define the same thing."""
    return json.dumps([row.get(key) or None for key in _IDENTITY.get(section, ("vhost", "name"))], sort_keys=True)


def compactor() -> Callable[[dict[str, object]], dict[str, object]]:
    """Return a function that makes a row share its strings with earlier rows, to save memory, and returns that row."""
    strings: dict[str, str] = {}

    def compact(row: dict[str, object]) -> dict[str, object]:
        for name, value in row.items():
            if isinstance(value, str):
                row[name] = strings.setdefault(value, value)
        return row

    return compact


def compacted(definitions: Definitions) -> Definitions:
    """Return the definitions with the same rows, which now share their strings."""
    compact = compactor()
    return {section: list(map(compact, section_rows)) for section, section_rows in definitions.items()}


def with_vhost(definitions: Definitions, vhost: str) -> Definitions:
    """Return a copy of the definitions that lists this virtual host."""
    vhost_rows = definitions.get("vhosts", [])
    is_listed = any(row["name"] == vhost for row in vhost_rows)
    return {**definitions, "vhosts": vhost_rows if is_listed else [*vhost_rows, {"name": vhost}]}


def check(document: object, vhost: str = SHIPPED_VHOST) -> Definitions:
    """Return the checked definitions in this parsed JSON. Raises ValueError with a line for each problem."""
    definitions, problems = _examined(document, vhost)
    if definitions is None or problems:
        raise ValueError("\n".join(problems))
    return definitions


def _examined(document: object, vhost: str) -> tuple[Definitions | None, list[str]]:
    """Return the definitions, with defaults and virtual hosts filled in, and their problems.

    If the document has the wrong shape, return None and only those problems, since others might just follow from them.
    """
    if not isinstance(document, dict):
        return None, ["the file must be a JSON object"]
    sections = [name for name in (*_SECTIONS, *_TOPOLOGY) if name in document]
    unknown = sorted(name[:80] for name in set(document) - {*sections} - _PLAIN)[: PROBLEMS_MAX + 1]
    malformed = [
        f"unknown section {name!r}; {parse.meant(name, _SECTIONS + _TOPOLOGY) or 'remove it'}" for name in unknown
    ]
    malformed += [problem for name in sections for problem in _section_problems(name, document[name])]
    if malformed:
        return None, malformed
    definitions = {name: [{**_DEFAULTS.get(name, {}), **row} for row in document[name]] for name in sections}
    if "users" in definitions:
        definitions["users"] = [with_implied_algorithm(row, document, IMPLIED_ALGORITHM) for row in document["users"]]
    definitions = compacted(_placed(definitions, document, vhost))
    if _STOCK_VHOST in _named_vhosts(definitions):
        definitions = with_vhost(definitions, _STOCK_VHOST)
    if "bindings" in definitions:
        definitions["bindings"] = _with_routing_keys(definitions)
    problems = list(_vhost_problems(definitions))
    for index, row in enumerate(definitions.get("queues", [])):
        problems += [f"queues[{index}] ({row['name']}): {problem}" for problem in _queue_problems(row)]
    return definitions, [*problems, *_binding_problems(definitions)]


def _with_routing_keys(definitions: Definitions) -> list[dict[str, object]]:
    """Return the bindings, with an empty routing key for each that has none and whose exchange needs none.

    RabbitMQ would store a missing key as an atom, which no client could unbind.
    """
    keyless = {
        (row.get("vhost"), row["name"]) for row in definitions.get("exchanges", []) if row.get("type") in _KEYLESS_TYPES
    }

    def needs_no_key(row: Mapping[str, object]) -> bool:
        return (row.get("vhost"), row.get("source")) in keyless or row.get("source") in _KEYLESS_BUILT_IN

    return [
        {**row, "routing_key": ""} if row.get("routing_key") is None and needs_no_key(row) else row
        for row in definitions["bindings"]
    ]


def _vhost_problems(definitions: Definitions) -> Iterator[str]:
    """Yield a problem for rows that name no virtual host, or one that the file does not list."""
    vhosts = {row["name"] for row in definitions.get("vhosts", [])}
    places_by_vhost: dict[object, list[str]] = {}
    for section in _IN_VHOST:
        for index, row in enumerate(definitions.get(section, [])):
            if row.get("vhost") is None:
                yield f'{section}[{index}]: has no "vhost"; name one of those that the file lists'
            elif row["vhost"] not in vhosts:
                places_by_vhost.setdefault(row["vhost"], []).append(f"{section}[{index}]")
    for name, places in places_by_vhost.items():
        yield f"{_join_places(places)}: vhost {name!r} is not among the file's vhosts; add it there, or correct it"


def _join_places(places: list[str]) -> str:
    return listed_names(tuple(places), 20)


def _placed(definitions: Definitions, document: Mapping[str, object], vhost: str) -> Definitions:
    """Return the definitions with the rows that belong to the configured `vhost` assigned to it.

    Those are the rows that name no virtual host, those of `SHIPPED_VHOST` unless the file lists `vhost` too, and all
    rows of the export of a single virtual host.
    """
    listed_vhosts = [row["name"] for row in definitions.get("vhosts", [])]
    named_vhosts = _named_vhosts(definitions)
    # The export of a single virtual host lists none, though its policies may name the one that they came from.
    topology_vhosts = {row.get("vhost") for section in _TOPOLOGY for row in definitions.get(section, [])}
    is_export = not listed_vhosts and topology_vhosts == {None} and len(named_vhosts) <= 2
    if is_export:
        replaced_vhosts = named_vhosts
    elif vhost in listed_vhosts:
        replaced_vhosts = {None}
    else:
        replaced_vhosts = {None, SHIPPED_VHOST}
    file_vhosts = listed_vhosts or (list(named_vhosts) if _STOCK_VHOST in named_vhosts and not is_export else [])
    if file_vhosts and {vhost, SHIPPED_VHOST}.isdisjoint(file_vhosts):
        return definitions  # The file is about other virtual hosts, so a row that names none is a mistake.
    placed = dict(definitions)
    for section in placed.keys() & _IN_VHOST:
        placed[section] = [
            {**row, "vhost": vhost} if row.get("vhost") in replaced_vhosts else row for row in placed[section]
        ]
    if listed_vhosts:
        placed["vhosts"] = [
            {**row, "name": vhost} if row["name"] in replaced_vhosts else row for row in placed["vhosts"]
        ]
    elif named_vhosts & {vhost, *replaced_vhosts}:
        metadata = document.get("metadata")  # It has the exported virtual host's default queue type.
        placed["vhosts"] = [{"name": vhost, **({"metadata": metadata} if isinstance(metadata, dict) else {})}]
    return placed


def _named_vhosts(definitions: Definitions) -> set[object]:
    """Return the virtual hosts that rows refer to, including None if a row names none."""
    return {row.get("vhost") for section in _IN_VHOST for row in definitions.get(section, [])}


def _section_problems(name: str, rows: object) -> Iterator[str]:
    """Yield what is wrong with the shape of one section and of its rows."""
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


def _queue_problems(row: Mapping[str, object]) -> Iterator[str]:
    """Yield what some supported release of RabbitMQ would refuse in a queue's row."""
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


def _binding_problems(definitions: Definitions) -> Iterator[str]:
    """Yield the problems of bindings that are incomplete, or whose source or destination is not defined."""
    defined = {
        kind: {(row.get("vhost"), row["name"]) for row in definitions.get(section, [])}
        for kind, section in (("queue", "queues"), ("exchange", "exchanges"))
    }
    places_by_problem: dict[str, list[str]] = {}
    for index, row in enumerate(definitions.get("bindings", [])):
        place = f"bindings[{index}]"
        vhost = row.get("vhost")
        kind = row.get("destination_type")
        ends = [("exchange", row.get("source"))]
        if isinstance(kind, str) and kind in defined:
            ends.insert(0, (kind, row.get("destination")))
        else:
            yield f"{place}: destination_type must be queue or exchange, not {kind!r}"
        for end, name in ends:
            if (vhost, name) not in defined[end] and not (end == "exchange" and name in BUILT_IN):
                places_by_problem.setdefault(_undefined(end, name, vhost), []).append(place)
        if not isinstance(row.get("routing_key"), str):
            yield f"{place}: has no routing_key"
    yield from (f"{_join_places(places)}: {problem}" for problem, places in places_by_problem.items())


def _undefined(kind: object, name: object, vhost: object) -> str:
    """Return the message for a queue or exchange that a binding needs and the file lacks."""
    hint = " (RabbitMQ's export may leave out internal ones)" if kind == "exchange" else ""
    return f"there is no {kind} named {name!r} in {vhost!r}{hint}; define it, or remove its bindings"


def check_users(file: Path, definitions: Definitions, accounts: Collection[str]) -> None:
    """Raise ConfigurationError if a permission is for a user that is neither in the file nor among `accounts`."""
    users = {row["name"] for row in definitions.get("users", [])}.union(accounts)
    problems = (
        f"{section}[{index}]: there is no user {row.get('user')!r}. Add it to the file's users, or remove the row."
        for section in ("permissions", "topic_permissions")
        for index, row in enumerate(definitions.get(section, []))
        if row.get("user") not in users
    )
    _refuse(file, problems)


def check_plugins(file: Path, definitions: Definitions, plugins: Collection[str]) -> None:
    """Raise ConfigurationError if the definitions need a plugin that is not among the enabled `plugins`."""
    problems: dict[str, str] = {}
    for place, feature in _features(definitions):
        if plugin := lacking_plugin(feature, plugins):
            problems.setdefault(
                plugin, f"{place}: {feature} needs {plugin}. Add that to enabled_plugins on all members."
            )
    _refuse(file, problems.values())


def lacking_plugin(feature: str, plugins: Collection[str]) -> str | None:
    """Return the plugin that a component, an exchange type or a policy key needs, if it is not among `plugins`.

    Only the features in `_OF_PLUGINS` are known. For any other the result is None.
    """
    name_part = _OF_PLUGINS.get(feature)
    return None if name_part is None or any(name_part in name for name in plugins) else f"rabbitmq_{name_part}"


def _features(definitions: Definitions) -> Iterator[tuple[str, str]]:
    """Yield the place and the name of each component, exchange type and policy key, which may need a plugin."""
    for section, key in (("parameters", "component"), ("exchanges", "type")):
        for index, row in enumerate(definitions.get(section, [])):
            yield f"{section}[{index}]", str(row.get(key))
    for index, row in enumerate(definitions.get("policies", [])):
        policy = row.get("definition")
        yield from ((f"policies[{index}]", key) for key in (policy if isinstance(policy, dict) else ()))
