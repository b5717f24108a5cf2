"""Writes the generated parts of the documents. `make docs` runs it, a test checks it."""

import ast
import importlib
import inspect
import json
import re
import textwrap
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import pairwise
from operator import attrgetter
from pathlib import Path
from typing import Any, get_overloads

import click

from rmqcluster.base.config import table as settings_table
from rmqcluster.base.config.table import CLIENT_SETTINGS, COMMAND_SETTINGS, SETTINGS, TASK_SETTINGS, Setting
from rmqcluster.cli.jobs import JOBS
from rmqcluster.cli.main import cli
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import Rule
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES, SUCCESSORS
from rmqcluster.cluster.status.model import MemberStatus, OperationStatus, Status, Verdict
from rmqcluster.cluster.store.keys import KEYS, rights
from rmqcluster.deploy.hosts.redis_repair import REPAIR
from rmqcluster.supervisor.api import metrics
from rmqcluster.supervisor.api.routes import TABLE as ROUTES
from rmqcluster.tasks.scheduling import metrics as task_metrics
from rmqcluster.tasks.scheduling.rules import RULES as TASK_RULES

TOP = Path(__file__).parent.parent
SHARED_BY = 4  # a flag with the same help in so many commands is explained once
# Methods that only the library's own connection and bus call.
CALLBACKS = {"hello", "joined", "left", "lost", "missed", "opened", "read", "refused", "serve", "tick"}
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
    lines, meanings = ["| name | default | meaning |", "|---|---|---|"], _meanings()
    for one in table:
        name = f"`{one.name}`" + (" or `…_FILE`" if one.secret else "")
        default = f"`{one.default}`" if one.default is not None else "-"
        meaning = one.meaning or meanings.get(one.name)
        assert meaning, f"the row of {one.name} has no docstring below it"
        lines.append(f"| {name} | {default} | {meaning} |")
    return "\n".join(lines)


def stack_settings() -> str:
    """Return a table of the variables that only `.env.example` explains, with a row for each of its comments."""
    names = [setting.name for setting in (*SETTINGS, *COMMAND_SETTINGS, *CLIENT_SETTINGS, *TASK_SETTINGS)]
    explained = re.compile(f"({'|'.join(names)})(_FILE)?=".replace("<n>", r"\d+"))
    rows = ["| name, with its default or an example | meaning |", "|---|---|"]
    for comment, lines in COMMENTED_VARIABLES.findall((TOP / ".env.example").read_text()):
        assignments = [line.removeprefix("#") for line in lines.splitlines()]
        if cells := [f"`{assignment}`" for assignment in assignments if not explained.match(assignment)]:
            meaning = " ".join(line.removeprefix("# ") for line in comment.splitlines())
            linked = re.sub(r"docs/([\w-]+\.md)", r"[details](\1)", meaning)
            rows.append(f"| {'<br>'.join(cells)} | {linked} |")
    return "\n".join(rows)


def routes() -> str:
    lines = ["| request | shows or does |", "|---|---|"]
    for one in ROUTES:
        given = "&".join(f"{parameter.name}=" for parameter in one.parameters)
        lines.append(f"| `{one.methods[0]} {one.path}{'?' if given else ''}{given}` | {one.meaning} |")
    return "\n".join(lines)


def keys() -> str:
    lines = ["| key | type | lives | written by | meaning |", "|---|---|---|---|---|"]
    lines += [f"| `{k.name}` | {k.type} | {k.ttl} | {k.writer} | {k.meaning} |" for k in KEYS]
    return "\n".join(lines)


def acl() -> str:
    return f"```\nuser rmqcluster on >… ~rabbitmq:* {rights()}\nuser default off resetpass ~* &* +@all\n```"


def rules(table: tuple[Rule, ...]) -> str:
    lines = ["| rule | when | does | because |", "|---|---|---|---|"]
    for rule in table:
        when = ", ".join(c.__name__.replace("_", " ") for c in rule.when) or "always"
        lines.append(f"| {rule.number} | {when} | {rule.then.__name__.replace('_', ' ')} | {rule.why} |")
    return "\n".join(lines)


def retired_rules() -> str:
    rows = (f"| {', '.join(map(str, numbers))} | {successor} |" for successor, numbers in SUCCESSORS.items())
    return "\n".join(["| retired | now decided by |", "|---|---|", *rows])


def task_rules() -> str:
    lines = ["| row | when | then | reason |", "|---|---|---|---|"]
    for rule in TASK_RULES:
        what = " or ".join(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", one.__name__).lower() for one in rule.on)
        when = ", ".join([what, *(c.__name__.replace("_", " ") for c in rule.when)])
        lines.append(f"| {rule.number} | {when} | {rule.then.__name__.replace('_', ' ')} | {rule.why} |")
    return "\n".join(lines)


def commands() -> str:
    """The flags that many commands share, then the help of every command, by job."""
    top = click.Context(cli, info_name="rmqcluster")
    jobs = {job: [one for name in names for one in _with_subcommands(top, name)] for job, names in JOBS.items()}
    uses = Counter(record for found in jobs.values() for one in found for record in _options(one))
    shared: dict[str, str] = {}
    for (flag, text), count in uses.most_common():
        if count >= SHARED_BY:
            shared.setdefault(flag, text)
    parts = [_help(top, {}), "## Shared flags", "A command's usage line names those that it takes."]
    parts.append(_listed(shared.items()))
    for job, found in jobs.items():
        parts += [f"## {job}", *(_help(one, shared) for one in found)]
    return "\n\n".join(parts)


def _with_subcommands(above: click.Context, name: str) -> Iterator[click.Context]:
    here = click.Context(above.command.get_command(above, name), parent=above, info_name=name)
    yield here
    for below in here.command.list_commands(here) if isinstance(here.command, click.Group) else ():
        yield from _with_subcommands(here, below)


def _options(here: click.Context) -> list[tuple[str, str]]:
    options = [one for one in here.command.params if isinstance(one, click.Option)]
    return [record for one in options if (record := one.get_help_record(here))]


def _listed(options: Iterable[tuple[str, str]]) -> str:
    return "\n".join(f"- `{flag}`: {text}".rstrip(": ") for flag, text in options)


def _help(here: click.Context, shared: dict[str, str]) -> str:
    usage = " ".join([here.command_path, *here.command.collect_usage_pieces(here)]).replace(" [OPTIONS]", "")
    level = "#" * min(here.command_path.count(" ") + 2, 4)
    options = _options(here)
    parts = [
        f"{level} `{usage.removeprefix('rmqcluster ') if here.parent else usage}`",
        f"`{usage} {' '.join(f'[{flag}]' for flag, _ in options)}`" if shared.items() & set(options) else "",
        inspect.cleandoc(here.command.help or ""),
        _listed(record for record in options if record not in shared.items()),
    ]
    return "\n\n".join(filter(None, parts))


def status() -> str:
    """An example of what `/status` answers."""
    one = MemberStatus("rabbit@rabbitmq1", "master", True, 2.0, True, True, "member", "4.1.8")
    one = replace(one, http="rabbitmq1:15680", management="rabbitmq1:15672")
    two = MemberStatus("rabbit@rabbitmq2", registered=False, running=False)
    whole = Status(
        verdict=Verdict.DEGRADED,
        headline="",
        reasons=("rabbit@rabbitmq2 LOST 2m41s: no heartbeat, 2 of 2 peers do not see it",),
        next=("rabbit@rabbitmq2 is not removed automatically: it keeps its place until it returns with its disk",),
        do=("start the host or container of rabbit@rabbitmq2",),
        cluster_id="b93b8c7d248e4518bea5b2e60d65156a",
        size=3,
        epoch=14,
        master=one.node,
        paused=None,
        members=(one, two),
        redis_reachable=True,
        redis_last_contact_seconds=0.2,
        operation=OperationStatus(OperationKind.REBALANCE, "", f"monitor {one.node}", 1769829262.0, 290.5, 14),
    )
    return f"```json\n{json.dumps(whole.as_json(), indent=2)}\n```"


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
    with_labels = (metrics.EXPIRING, metrics.DISKS, metrics.LINK_FAULTS, *metrics.OF_WORKLOAD)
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
            parts += [f"### `{name}`", *_described(getattr(package, name))]
    return "\n\n".join(parts)


def _described(public: Any) -> list[str]:
    if not inspect.isclass(public):
        return _function(public, public.__name__)
    [source] = ast.parse(inspect.getsource(public)).body
    fields = [ast.unparse(one) for one in source.body if isinstance(one, ast.AnnAssign)]
    generic = ", ".join(one.__name__ for one in getattr(public, "__parameters__", ()))
    ours = [base for base in reversed(public.__mro__) if base.__module__.startswith("rmqcluster.")]
    members = {name: member for base in ours for name, member in vars(base).items()}
    statements = ", ".join(f"`{statement}`" for name, statement in PROTOCOLS.items() if name in members)
    bases = [f"`{base.__name__}`" for base in public.__bases__ if issubclass(base, Exception)]
    parts = [ast.get_docstring(source), bases and f"Subclass of {', '.join(bases)}."]
    parts += [generic and f"Generic: `{public.__name__}[{generic}]`.", statements and f"Works with {statements}."]
    parts.append("\n".join(f"- `{field}`" for field in fields if not field.startswith("_")))
    for name, member in members.items():
        function = getattr(member, "fget", None) or getattr(member, "__func__", member)
        is_written = inspect.isfunction(function) and function.__code__.co_filename.endswith(".py")
        if is_written and name not in CALLBACKS and (name in ("__init__", "__call__") or not name.startswith("_")):
            called = public.__name__ if name == "__init__" else f"{public.__name__}.{name}"
            parts += _function(function, called, is_property=isinstance(member, property))
    return [part for part in parts if part]


def _function(function: Any, called: str, *, is_property: bool = False) -> list[str]:
    """An overloaded one has a line for each overload."""
    lines = [_signature(one, called, is_property) for one in get_overloads(function) or [function]]
    return list(filter(None, ["\n".join(["```python", *lines, "```"]), inspect.cleandoc(function.__doc__ or "")]))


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
    "docs/redis.md": {"keys": keys, "acl": acl},
    "image/redis-start.sh": {"rights": lambda: f"rights='{rights()}'", "repair": lambda: REPAIR},
    "docs/tasks.md": {"tasks": task_rules},
    "docs/architecture.md": {"layers": layers},
    "docs/commands.md": {"commands": commands},
    "docs/http.md": {"routes": routes, "status": status},
    "docs/metrics.md": {"metrics": measured, "tasks": measured_of_tasks},
    "docs/settings.md": {
        "settings": lambda: settings([*SETTINGS, *COMMAND_SETTINGS]),
        "applications": lambda: settings(CLIENT_SETTINGS),
        "tasks": lambda: settings(TASK_SETTINGS),
        "stack": stack_settings,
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
