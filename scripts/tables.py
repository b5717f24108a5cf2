"""Writes the generated parts of the documents. `make docs` runs it, a test checks it."""

import ast
import importlib
import inspect
import re
import textwrap
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from operator import attrgetter
from pathlib import Path
from typing import Any, get_overloads

import click

from rmqcluster.base.config import table as settings_table
from rmqcluster.base.config.table import (
    BACKUP_SETTINGS,
    CLIENT_SETTINGS,
    COMMAND_SETTINGS,
    SETTINGS,
    TASK_SETTINGS,
    Setting,
)
from rmqcluster.cli.jobs import JOBS
from rmqcluster.cli.main import cli
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import Rule
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES, SUCCESSORS
from rmqcluster.cluster.status.model import MemberStatus, OperationStatus, Status, Verdict
from rmqcluster.cluster.store.keys import KEYS, rights
from rmqcluster.deploy.hosts.redis_service import REPAIR
from rmqcluster.supervisor.api import metrics
from rmqcluster.supervisor.api.routes import TABLE as ROUTES
from rmqcluster.tasks.scheduling import metrics as task_metrics
from rmqcluster.tasks.scheduling.rules import RULES as TASK_RULES

TOP = Path(__file__).parent.parent
SHARED_FLAGS = ("--json", "--plan", "--yes", "--no-wait")
# Methods that only the library's own connection and bus call.
CALLBACKS = {"hello", "joined", "left", "lost", "missed", "opened", "read", "refused", "serve", "tick"}
# Their methods are described once, under the plain class that they follow.
TWINS = {"AsyncConsumer", "AsyncDelivery", "AsyncPublisher", "AsyncTasks", "FakeTasks", "FakeAsyncTasks"}
METHOD_NAME = re.compile(r"\.(\w+)\(")
COMMENTED_VARIABLES = re.compile(r"((?:^# .*\n)+)((?:^#?[A-Z]\w*=.*\n)+)", re.MULTILINE)
PROTOCOLS = {"__enter__": "with", "__aenter__": "async with", "__iter__": "for", "__aiter__": "async for"}


def _meanings() -> dict[str, str]:
    """The docstring below each row of the table of settings, by variable."""
    return {
        row.value.args[0].value: " ".join(below.value.value.split())
        for row, below in pairwise(ast.parse(inspect.getsource(settings_table)).body)
        if isinstance(row, ast.Assign) and isinstance(below, ast.Expr)
    }


def settings(table: Iterable[Setting[Any]] = SETTINGS) -> str:
    lines, meanings = [], _meanings()
    for setting in table:
        name = setting.name + ("[_FILE]" if setting.secret else "")
        default = "" if setting.default is None else f"={setting.default}"
        meaning = setting.meaning or meanings.get(setting.name)
        assert meaning, f"the row of {setting.name} has no docstring below it"
        lines.append(f"- `{name}{default}`: {meaning}")
    return "\n".join(lines)


def stack_settings() -> str:
    """List the variables that only `.env.example` explains, each group with its comment."""
    explained = re.compile(f"({'|'.join(settings_table.ROWS)})(_FILE)?=".replace("<n>", r"\d+"))
    items = []
    for comment, lines in COMMENTED_VARIABLES.findall((TOP / ".env.example").read_text()):
        assignments = [line.removeprefix("#") for line in lines.splitlines()]
        if cells := [f"`{assignment}`" for assignment in assignments if not explained.match(assignment)]:
            meaning = " ".join(line.removeprefix("# ") for line in comment.splitlines())
            linked = re.sub(r"docs/([\w-]+\.md(?:#[\w-]+)?)", r"[details](\1)", meaning)
            items.append(f"- {', '.join(cells)}: {linked}")
    return "\n".join(items)


def routes() -> str:
    lines = []
    for route in ROUTES:
        query = "&".join(f"{parameter.name}=" for parameter in route.parameters)
        lines.append(f"- `{route.methods[0]} {route.path}{'?' if query else ''}{query}`: {route.meaning}")
    return "\n".join(lines)


def keys() -> str:
    lines = []
    for key in KEYS:
        lifetime = "" if key.ttl == "-" else f" ({key.ttl})"
        lines.append(f"- `{key.name}`{lifetime}: {key.meaning}")
    return "\n".join(lines)


def acl() -> str:
    return f"```\nuser rmqcluster on >… ~rabbitmq:* {rights()}\nuser default off resetpass ~* &* +@all\n```"


def rules(table: tuple[Rule, ...]) -> str:
    """List what each rule does, and why. Rules with the same reason share an entry."""
    by_reason: dict[str, dict[str, list[str]]] = {}
    for rule in table:
        action = rule.then.__name__.replace("_", " ")
        by_reason.setdefault(rule.why, {}).setdefault(action, []).append(f"**{rule.number}**")
    lines = []
    for reason, actions in by_reason.items():
        named = "; ".join(f"{', '.join(numbers)} {action}" for action, numbers in actions.items())
        lines.append(f"- {named}: {reason}")
    return "\n".join(lines)


def retired_rules() -> str:
    return "; ".join(f"{', '.join(map(str, numbers))} (now {successor})" for successor, numbers in SUCCESSORS.items())


def task_rules() -> str:
    lines = ["| row | when | then | reason |", "|---|---|---|---|"]
    for rule in TASK_RULES:
        what = " or ".join(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", one.__name__).lower() for one in rule.on)
        when = ", ".join([what, *(c.__name__.replace("_", " ") for c in rule.when)])
        lines.append(f"| {rule.number} | {when} | {rule.then.__name__.replace('_', ' ')} | {rule.why} |")
    return "\n".join(lines)


def commands() -> str:
    """List the shared flags, and then every command by job, with its options and the first paragraph of its help."""
    top = click.Context(cli, info_name="rmqcluster")
    jobs = {job: [each for name in names for each in _with_subcommands(top, name)] for job, names in JOBS.items()}
    uses = Counter(record for contexts in jobs.values() for context in contexts for record in _options(context))
    shared = dict(_options(top))
    for (flag, text), _ in uses.most_common():
        if flag in SHARED_FLAGS:
            shared.setdefault(flag, text)
    parts = ["## Shared flags", "`--demo` and `--stack` may stand before or after a command, and are left out below."]
    parts.append("\n".join(f"- `{flag}`: {text}" for flag, text in shared.items()))
    for job, contexts in jobs.items():
        parts.append(f"## {job}")
        parts += [_entry(context) for context in contexts if not isinstance(context.command, click.Group)]
    return "\n\n".join(parts)


def _with_subcommands(above: click.Context, name: str) -> Iterator[click.Context]:
    here = click.Context(above.command.get_command(above, name), parent=above, info_name=name)
    yield here
    for below in here.command.list_commands(here) if isinstance(here.command, click.Group) else ():
        yield from _with_subcommands(here, below)


def _options(here: click.Context) -> list[tuple[str, str]]:
    options = [one for one in here.command.params if isinstance(one, click.Option)]
    return [record for one in options if (record := one.get_help_record(here))]


def _entry(here: click.Context) -> str:
    usage = " ".join([here.command_path, *here.command.collect_usage_pieces(here)]).replace(" [OPTIONS]", "")
    flags = [re.sub(r" (INTEGER|FLOAT) RANGE$", " NUMBER", flag) for flag, _ in _options(here)]
    options = "".join(f" [{flag}]" for flag in flags if flag.split()[0] not in ("--demo", "--stack"))
    return f"`{usage}{options}`<br>\n{' '.join(_summary(here.command.help).split())}"


def status() -> str:
    """Name the fields of `/status`, as a real status has them."""
    member = MemberStatus("rabbit@rabbitmq1", registered=True, running=True)
    document = Status(
        verdict=Verdict.HEALTHY,
        headline="",
        reasons=(),
        next=(),
        do=(),
        cluster_id="",
        size=1,
        epoch=1,
        master=member.node,
        paused=None,
        members=(member,),
        redis_reachable=True,
        redis_last_contact_seconds=0.0,
        operation=OperationStatus(OperationKind.REBALANCE, "", member.node, 0.0, 0.0, 1),
    ).as_json()
    objects = {"The document": document, "An entry of `members`": document["members"][0]}
    objects |= {f"`{name}`": value for name, value in document.items() if isinstance(value, dict)}
    return "\n".join(f"- {name} has `{'`, `'.join(fields)}`." for name, fields in objects.items())


def measured() -> str:
    """All metrics of a supervisor, with the label that tells their samples apart."""
    found = [(*metrics.BUILD, "version"), (*metrics.TICK, ""), (*metrics.VERDICT, "verdict")]
    found += [(name, text, "") for name, text, _ in (*metrics.OF_CLUSTER, *metrics.SINGLE)]
    found += [
        (*metrics.OPERATION, "kind"),
        (*metrics.REFUSALS, "rule"),
        (*metrics.REDIS, ""),
        (*metrics.RECOVERIES, ""),
    ]
    found += [(name, text, "node") for name, text, _ in metrics.OF_MEMBERS]
    found += [(name, text, "peer") for name, text, _ in metrics.OF_LINKS]
    found += [(name, text, "node, kind") for name, text, _ in metrics.OF_PROGRESS]
    with_labels = (metrics.EXPIRING, metrics.DISKS, metrics.LINK_FAULTS, *metrics.OF_WORKLOAD, *metrics.OF_POINTS)
    found += [(name, text, ", ".join(labels)) for name, text, labels, *_ in with_labels]
    return _metrics(found)


def measured_of_tasks() -> str:
    """Those of a scheduler."""
    return _metrics([*((name, text, "") for name, text, _ in task_metrics.SINGLE), (*task_metrics.WORKERS, "tier")])


def _metrics(found: list[tuple[str, str, str]]) -> str:
    lines = ["| metric | label | meaning |", "|---|---|---|"]
    return "\n".join([*lines, *(f"| `{name}` | {label or '-'} | {text} |" for name, text, label in found)])


def layers() -> str:
    """Who may import whom, as `make lint` checks it."""
    contracts = tomllib.loads((TOP / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    return "\n".join(["```", *next(one["layers"] for one in contracts if one["type"] == "layers"), "```"])


def api() -> str:
    """What the public packages export, with signatures as they are written in the source."""
    parts = []
    for package in map(importlib.import_module, ("rmqcluster.client", "rmqcluster.tasks", "rmqcluster.tasks.testing")):
        parts.append(f"## `{package.__name__}`")
        for name in package.__all__:
            plain = _described(getattr(package, name.removeprefix("Async"))) if name.startswith("Async") else []
            parts += [f"### `{name}`", *_described(getattr(package, name), plain)]
    return "\n\n".join(parts)


def _described(public: Any, plain: Sequence[str] = ()) -> list[str]:
    """`plain` describes the twin of an `Async` class. A method that only adds `await` to one of those is just named."""
    if not inspect.isclass(public):
        return _function(public, public.__name__)
    [source] = ast.parse(inspect.getsource(public)).body
    fields = [ast.unparse(one) for one in source.body if isinstance(one, ast.AnnAssign)]
    generic = ", ".join(one.__name__ for one in getattr(public, "__parameters__", ()))
    ours = [base for base in reversed(public.__mro__) if base.__module__.startswith("rmqcluster.")]
    members = {name: member for base in ours for name, member in vars(base).items()}
    statements = ", ".join(f"`{statement}`" for name, statement in PROTOCOLS.items() if name in members)
    bases = [f"`{base.__name__}`" for base in public.__bases__ if issubclass(base, Exception)]
    parts = [_summary(ast.get_docstring(source)), bases and f"Subclass of {', '.join(bases)}."]
    parts += [generic and f"Generic: `{public.__name__}[{generic}]`.", statements and f"Works with {statements}."]
    parts.append("\n".join(f"- `{field}`" for field in fields if not field.startswith("_")))
    if public.__name__.startswith("Fake"):  # It has the methods of the class that it stands in for.
        members = {name: member for name, member in members.items() if not hasattr(public.__bases__[-1], name)}
    methods = []
    for name, member in members.items():
        function = getattr(member, "fget", None) or getattr(member, "__func__", member)
        is_written = inspect.isfunction(function) and function.__code__.co_filename.endswith(".py")
        if is_written and name not in CALLBACKS and (name in ("__init__", "__call__") or not name.startswith("_")):
            called = public.__name__ if name == "__init__" else f"{public.__name__}.{name}"
            methods.append(_function(function, called, is_property=isinstance(member, property)))
    if public.__name__ in TWINS:
        alike = [signature for signature, *_ in methods if signature.replace("await Async", "") in plain]
        own = [signature for signature, *_ in methods if signature not in alike]
        names = ", ".join(f"`{METHOD_NAME.findall(signature)[0]}`" for signature in alike)
        parts += [
            "\n".join(own).replace("```\n```python\n", ""),
            names and f"Awaited, but otherwise the same: {names}.",
        ]
    else:
        parts += [part for method in methods for part in method]
    return [part for part in parts if part]


def _function(function: Any, called: str, *, is_property: bool = False) -> list[str]:
    """An overloaded one has a line for each overload."""
    lines = [_signature(one, called, is_property) for one in get_overloads(function) or [function]]
    return list(filter(None, ["\n".join(["```python", *lines, "```"]), _summary(function.__doc__)]))


def _summary(docstring: str | None) -> str:
    """Return the first paragraph. `help()` and editors show the rest."""
    return inspect.cleandoc(docstring or "").partition("\n\n")[0]


def _signature(function: Any, called: str, is_property: bool) -> str:
    inner = inspect.unwrap(function)
    [source] = ast.parse(textwrap.dedent(inspect.getsource(inner))).body
    module = inspect.getmodule(inner)
    arguments = re.sub(r"^(self|cls)(, /)?(, |$)", "", ast.unparse(source.args))
    arguments = re.sub(r"=([A-Z_]{2,}(\.\w+)*)\b", lambda name: f"={attrgetter(name[1])(module)!r}", arguments)
    arguments = arguments.replace("=", " = ")
    returns = ast.unparse(source.returns)
    signature = f": {returns}" if is_property else f"({arguments}) -> {returns}".removesuffix(" -> None")
    is_awaited = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(inner)
    return f"{'await ' if is_awaited else ''}{called}{signature}"


BLOCKS = {
    "docs/python.md": {"api": api},
    "image/redis-start.sh": {"rights": lambda: f"rights='{rights()}'", "repair": lambda: REPAIR},
    "docs/tasks.md": {"tasks": task_rules},
    "docs/architecture.md": {"layers": layers},
    "docs/commands.md": {"commands": commands},
    "docs/http.md": {"routes": routes, "status": status, "metrics": measured, "tasks": measured_of_tasks},
    "docs/settings.md": {
        "settings": lambda: settings([*SETTINGS, *COMMAND_SETTINGS]),
        "applications": lambda: settings(setting for setting in CLIENT_SETTINGS if setting not in SETTINGS),
        "tasks": lambda: settings(TASK_SETTINGS),
        "backups": lambda: settings(BACKUP_SETTINGS),
        "stack": stack_settings,
        "acl": acl,
        "keys": keys,
    },
    "docs/rules.md": {
        "member": lambda: rules(MEMBER_RULES),
        "monitor": lambda: rules(MONITOR_RULES),
        "retired": retired_rules,
    },
}


def filled(name: str) -> str:
    """The document with its generated blocks as they should be."""
    text = (TOP / name).read_text()
    for block, make in BLOCKS[name].items():
        pattern = re.compile(rf"(<!-- {block} -->\n).*?((?:# )?<!-- /{block} -->)", re.DOTALL)
        text, count = pattern.subn(lambda m, made=make: f"{m[1]}{made()}\n{m[2]}", text)
        assert count == 1, f"{name} has no place for {block}"
    return text


if __name__ == "__main__":
    for document in BLOCKS:
        (TOP / document).write_text(filled(document))
