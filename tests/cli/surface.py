"""What users' programs may rely on, one entry per line. A compatible change only adds entries.

The exception is `X requires Y`: dropping a requirement is compatible, adding one to an existing X is not.
"""

import ast
import inspect
import json
import pkgutil
import re
import runpy
import textwrap
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from importlib import import_module
from pathlib import Path
from typing import Generic, get_overloads

import click

from rmqcluster.base.config.table import KNOWN_NAMES
from rmqcluster.cli.main import cli
from rmqcluster.cluster.status.queue_problems import Queue
from rmqcluster.cluster.store.keys import KEYS
from rmqcluster.errors import ExitCode
from rmqcluster.supervisor.api import openapi, routes
from rmqcluster.tasks.storage import listings

ROOT = Path(__file__).parents[2]
REQUIRES = " requires "
LIBRARIES = ("rmqcluster.client", "rmqcluster.tasks", "rmqcluster.tasks.testing")
ALSO_PUBLIC = (
    "rmqcluster.tasks.definition.Definition",
    "rmqcluster.tasks.client.TaskOutcome",
    "rmqcluster.django.TaskBackend",
)
# In a container or a script, which may be of another release than the caller. The same holds for every program.
IMPORTED_BY_NAME = (
    "rmqcluster.broker.version.find_scripts",
    "rmqcluster.tasks.definition.FUNCTION",
    "rmqcluster.tasks.definition.read",
)
PRINTS_JSON = {
    **{name: f"watch/{name}" for name in ("doctor", "bundle", "queues")},
    "logs": "watch/log_lines",
    **{name: f"applications/{name}" for name in ("bus", "drill")},
    "tasks": "tasks/commands",
    "task_definitions": "tasks/definitions",
}
# Nobody else calls these.
MADE_BY_THE_LIBRARY = (
    "Delivery",
    "AsyncDelivery",
    "Receipt",
    "Message",
    "Answers",
    "Peer",
    "TaskOutcome",
    "TaskFunction",
)
DJANGOS_OWN = ("task_class",)  # its signature is that of the installed Django
CALLED_BY_THE_LIBRARY = ("opened", "lost", "refused", "serve", "tick")  # a connection's callbacks
PROTOCOLS = ("__enter__", "__exit__", "__iter__", "__len__", "__getitem__", "__contains__", "__call__")
PROTOCOLS += ("__aenter__", "__aexit__", "__aiter__", "__anext__")


def breaks(promised: set[str], found: set[str]) -> list[str]:
    gone = [f"gone: {entry}" for entry in promised - found if REQUIRES not in entry]
    stricter = [f"new: {entry}" for entry in found - promised if entry.partition(REQUIRES)[0] in promised]
    return sorted(gone + stricter)


def declared() -> set[str]:
    """Everything that can be read without a server."""
    parts = (commands(cli, "command rmqcluster"), names(), files(), http(), metrics(), library(), printed(), modules())
    return {entry for part in parts for entry in part}


def modules() -> Iterator[str]:
    """Paths that stay importable, and the programs among them."""
    for library in LIBRARIES:
        below = pkgutil.walk_packages(getattr(import_module(library), "__path__", ()), f"{library}.")
        yield from (f"module {module.name}" for module in below if not is_private(module.name))
    yield f"module {import_module('rmqcluster.errors').__name__}"
    for file in (ROOT / "rmqcluster").rglob("*.py"):
        if 'if __name__ == "__main__":' in file.read_text():
            program = ".".join(file.relative_to(ROOT).with_suffix("").parts)
            yield f"program {program}"


def is_private(module: str) -> bool:
    return module.rpartition(".")[2].startswith("_")


def commands(command: click.Command, path: str) -> Iterator[str]:
    yield path
    arguments = [one for one in command.params if isinstance(one, click.Argument)]
    for one in command.params:
        spellings = [f"<{arguments.index(one) + 1}>"] if one in arguments else [*one.opts, *one.secondary_opts]
        for name in spellings:
            yield f"{path} {name}" + ("" if one in arguments or one.is_flag else "=VALUE")
            if one not in arguments and isinstance(one.flag_value, str):  # its value may be left out
                yield f"{path} {name}"
            yield from (f"{path} {name}={choice}" for choice in getattr(one.type, "choices", ()))
            if one.multiple or one.nargs == -1:
                yield f"{path} {name} repeats"
        if one.required:
            yield path + REQUIRES + max(spellings, key=len)
    context = click.Context(command)
    for name in command.list_commands(context) if isinstance(command, click.Group) else ():
        yield from commands(command.get_command(context, name), f"{path} {name}")


def names() -> Iterator[str]:
    yield from (f"setting {name}" for name in KNOWN_NAMES)
    yield from (f"exit {code.value} {code.name}" for code in ExitCode)
    yield from (f"redis {key.name}" for key in KEYS)


def files() -> Iterator[str]:
    for kind, glob, pattern in (
        ("make", "Makefile", r"^([a-z][a-z-]*):.*##"),
        ("make variable", "Makefile", r"\b([A-Z_]+)="),
        ("stack variable", "compose*.yml", r"(?<!\$)\$\{(?!HASH_)(\w+)"),
        ("alert", "monitoring/alerts.yml", r"- alert: (\w+)"),
    ):
        for path in ROOT.glob(glob):
            yield from (f"{kind} {name}" for name in re.findall(pattern, path.read_text(), re.MULTILINE))
    definitions = json.loads((ROOT / "definitions.json").read_text())
    yield from (f"exchange {one['vhost']} {one['name']} {one['type']}" for one in definitions["exchanges"])
    yield from (f"queue {one['vhost']} {one['name']}" for one in definitions["queues"])
    yield from ("binding {source} '{routing_key}' {destination}".format(**one) for one in definitions["bindings"])


def http() -> Iterator[str]:
    for route in routes.TABLE:
        path = f"http {route.methods[0]} {route.path}"
        yield path
        yield from (f"{path} ?{one.name}" for one in route.parameters)
        yield from (path + REQUIRES + one.name for one in route.parameters if one.required)
        if route.shape is not None:
            yield from _schema_fields(openapi.schema(route.shape), f"{path} $")


def _schema_fields(schema: dict, path: str) -> Iterator[str]:
    if schema.get("type", "null") != "null":
        yield f"{path} {schema['type']}"
    yield from (f"{path} ={value}" for value in schema.get("enum", ()))
    inner = [(f".{name}", one) for name, one in schema.get("properties", {}).items()]
    inner += [("", one) for one in schema.get("anyOf", ())]
    inner += [(step, schema[key]) for key, step in (("items", "[]"), ("additionalProperties", ".*")) if key in schema]
    for step, one in inner:
        yield from _schema_fields(one, path + step)


def json_fields(document: object, path: str) -> Iterator[str]:
    """Of what a command printed. Keys that are node names count as one."""
    if isinstance(document, dict):
        for key, value in document.items():
            yield (inner := f"{path}.{'*' if '@' in key else key}")
            yield from json_fields(value, inner)
    elif isinstance(document, list):
        for value in document:
            yield from json_fields(value, f"{path}[]")


def printed() -> Iterator[str]:
    """JSON keys as the source spells them, for the commands that need brokers or PostgreSQL to print any."""
    for module, path in PRINTS_JSON.items():
        for node in ast.walk(ast.parse((ROOT / f"rmqcluster/cli/{path}.py").read_text())):
            is_call = isinstance(node, ast.Call) and ast.unparse(node.func) in ("echo_json", "echo_result")
            is_document = isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) in ("document", "coverage")
            if is_call or is_document or (isinstance(node, ast.FunctionDef) and node.name in ("_document", "as_json")):
                keys = [key for one in ast.walk(node) if isinstance(one, ast.Dict) for key in one.keys]
                yield from (f"json of cli/{module} {key.value}" for key in keys if isinstance(key, ast.Constant))
    for name in filter(str.isupper, vars(listings)):
        columns = re.search(r"select (.*?)\sfrom ", getattr(listings, name), re.DOTALL)[1]
        yield from (f"json of task {name.lower()} {column}" for column in re.findall(r"(\w+)\s*(?:,|$)", columns))
    yield from (f"json of queues {one.name}" for one in fields(Queue))


def metrics() -> Iterator[str]:
    tables = runpy.run_path(str(ROOT / "scripts/tables.py"))
    for name, label in re.findall(r"\| `(\w+)` \| (\S+) \|", tables["measured"]() + tables["measured_of_tasks"]()):
        yield f"metric {name}" + ("" if label == "-" else f"{{{label}}}")


def library() -> Iterator[str]:
    exported = [f"{module}.{name}" for module in LIBRARIES for name in import_module(module).__all__]
    for path in (*exported, *ALSO_PUBLIC, *IMPORTED_BY_NAME):
        yield from python(pkgutil.resolve_name(path), f"python {path.removeprefix('rmqcluster.')}")


def python(thing: object, path: str) -> Iterator[str]:
    yield path
    if inspect.isfunction(thing) or inspect.ismethod(thing):
        yield from _signature(thing, path)
    if not inspect.isclass(thing):
        return
    yield from (f"{path} is {base.__name__}" for base in thing.__mro__[1:-1] if _is_promised_base(base))
    if getattr(thing, "__parameters__", ()):
        yield from (f"{path} is Generic", f"{path} takes {len(thing.__parameters__)} type arguments")
    if inspect.isfunction(thing.__init__) and thing.__name__ not in MADE_BY_THE_LIBRARY:
        yield from _signature(thing.__init__, path)
    for name in _attributes(thing):
        if name in PROTOCOLS or not (name.startswith("_") or name in (*CALLED_BY_THE_LIBRARY, *DJANGOS_OWN)):
            yield from python(None if name in PROTOCOLS else getattr(thing, name, None), f"{path}.{name}")


def _is_promised_base(base: type) -> bool:
    """What `except` clauses and the standard library's functions go by."""
    return base not in (BaseException, Generic) and (issubclass(base, Exception) or not _is_ours(base))


def _is_ours(kind: type) -> bool:
    return kind.__module__.startswith("rmqcluster")


def _attributes(kind: type) -> Iterator[str]:
    for base in filter(_is_ours, kind.__mro__):
        yield from vars(base)
        yield from (one.name for one in (fields(base) if is_dataclass(base) else ()))
        for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(base)))):
            if (
                isinstance(node, ast.Attribute)
                and isinstance(node.ctx, ast.Store)
                and ast.unparse(node.value) == "self"
            ):
                yield node.attr


def _signature(function, path: str) -> Iterator[str]:
    """An overloaded function offers what any overload takes, and requires what all of them do."""
    forms = [set(_form(one, path)) for one in get_overloads(function) or [function]]
    entries = set(_form(function, path)).union(*forms)
    yield from (entry for entry in entries if REQUIRES not in entry or all(entry in one for one in forms))


def _form(function, path: str) -> Iterator[str]:
    yield f"{path}()"
    if inspect.iscoroutinefunction(function):  # a requirement, so that making an existing function async is a break
        yield from (f"{path}() is awaited", f"{path}(){REQUIRES}await")
    parameters = [one for one in inspect.signature(function).parameters.values() if one.name != "self"]
    for position, one in enumerate(parameters, 1):
        if one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD):
            yield f"{path}({'*' if one.kind is one.VAR_POSITIONAL else '**'})"
            continue
        if one.kind is not one.KEYWORD_ONLY:
            yield f"{path}({position}: {one.name})"
        if one.kind is not one.POSITIONAL_ONLY:
            yield f"{path}({one.name}=)"
        if one.default is one.empty:
            yield f"{path}(){REQUIRES}{one.name}"
