"""Compiles all of rmqcluster's Erlang, and finds its calls that a given RabbitMQ cannot answer."""

import ast
import os
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path

from rmqcluster.broker import erlang
from rmqcluster.broker.node.broker_code import _ROOM
from rmqcluster.broker.version import Scripts, as_numbers

PACKAGE = erlang.DIRECTORY.parents[1]
ESCRIPT = Path(__file__).with_name("check.escript")
GUARDED = Path(__file__).with_name("guarded.toml")
SECONDS = 300.0
PLACEHOLDER = "Given"
_ERLANG = re.compile(r"\b[a-z]\w*:[a-z]\w*\(|\bfun ?\(|\|\| .* <- |\bcase\b.*\bof\b.*->|^-module\(", re.MULTILINE)

Call = tuple[str, str]  # the calling file without its suffix, and module:function/arity


class NotCompiled(Exception):
    """With what the compiler said."""


def erlang_strings(node: ast.AST) -> Iterator[str]:
    """The strings of Python code that hold Erlang, with `PLACEHOLDER` for each field of an f-string."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return  # a docstring
    if isinstance(node, ast.JoinedStr | ast.Constant):
        parts = node.values if isinstance(node, ast.JoinedStr) else [node]
        text = "".join(str(part.value) if isinstance(part, ast.Constant) else PLACEHOLDER for part in parts)
        if _ERLANG.search(text):
            yield text.strip()
        return
    for child in ast.iter_child_nodes(node):
        yield from erlang_strings(child)


def inline_erlang() -> Iterator[tuple[str, str]]:
    """Each string of Erlang in the package's Python, after the path of its module."""
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text()
        if _ERLANG.search(source):
            name = str(path.relative_to(PACKAGE).with_suffix(""))
            yield from ((name, text) for text in erlang_strings(ast.parse(source)))


def write_fun(directory: Path, name: str, source: str) -> None:
    """Wrap a fun in a module, on its first line, so that the compiler's line numbers are right."""
    module = name.replace("/", ".")
    (directory / f"{module}.erl").write_text(f"-module('{module}'). -export([value/0]). value() -> {source}\n")


def write_modules(directory: Path) -> None:
    """Write all of the Erlang as modules, also the calls that are strings in Python."""
    (directory / "rmqcluster_room.erl").write_text(_ROOM)
    for path in erlang.DIRECTORY.rglob("*.erl"):
        if path.name.startswith("rmqcluster_"):
            shutil.copy(path, directory)
        else:
            write_fun(directory, str(path.relative_to(erlang.DIRECTORY).with_suffix("")), path.read_text())
    for number, (name, text) in enumerate(inline_erlang()):
        if re.search(r"\w:\w+\(", text):
            source = f"fun({PLACEHOLDER}) -> _ = {PLACEHOLDER}, {text.removesuffix('.')} end."
            write_fun(directory, f"{name}-{number}", source)


def undefined_calls(directory: Path, scripts: Scripts) -> set[Call]:
    """Compile the modules in `directory` with this RabbitMQ's Erlang, and run xref. Raises NotCompiled."""
    done = subprocess.run(
        ["escript", ESCRIPT, scripts.directory.parent / "plugins"],  # noqa: S607 - that of this RabbitMQ
        cwd=directory,
        env=scripts.first_on_path(os.environ) | {"ERL_FLAGS": " ".join(erlang.SMALL_VM)},
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    if done.returncode != 0:
        raise NotCompiled(done.stdout + done.stderr)
    return parse_calls(done.stdout)


def parse_calls(output: str) -> set[Call]:
    rows = re.findall(r"^undefined (\S+?)(?:-\d+)? (\S+)$", output, re.MULTILINE)
    return {(caller.replace(".", "/"), target) for caller, target in rows}


def guarded_calls(version: str | None) -> set[Call]:
    """The calls that `guarded.toml` expects this RabbitMQ to lack."""
    series = as_numbers(version)
    if series is None:
        raise ValueError("the version of this RabbitMQ is unknown")
    return {
        (caller, target)
        for entry in tomllib.loads(GUARDED.read_text())["guarded"]
        if (series < as_numbers(entry["before"]) if "before" in entry else series >= as_numbers(entry["since"]))
        for caller, targets in entry["calls"].items()
        for target in targets
    }


def problems(undefined: set[Call], guarded: set[Call]) -> list[str]:
    return [
        *(f"{caller} calls {target}, which does not exist" for caller, target in sorted(undefined - guarded)),
        *(
            f"{GUARDED.name} is stale: {target} exists, or {caller} does not call it"
            for caller, target in sorted(guarded - undefined)
        ),
    ]
