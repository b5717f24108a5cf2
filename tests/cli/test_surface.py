"""Whatever a release offered is still there: `surface.txt` lists it, and only grows.

Before a release, add what is new:  SURFACE=add make test TESTS=tests/cli/test_surface.py
"""

import json
import os
from pathlib import Path
from typing import overload

import click
import pytest

from tests.cli import surface
from tests.cli.cli_bench import NODES, Bench, Executor, Run

PROMISED = Path(__file__).with_name("surface.txt")


def json_of_commands(bench: Bench, run: Run) -> set[str]:
    def fields_of(*commands: str) -> set[str]:
        printed = {words[0]: json.loads(run(*words, "--json")[1]) for words in map(str.split, commands)}
        return {entry for name, one in printed.items() for entry in surface.json_fields(one, f"json {name} $")}

    bench.form()
    bench.lease()
    with Executor(bench.store(NODES[0]), "done"):
        found = fields_of("failover --yes", "drain b --yes", "provision")
    # The rebalance stays under way, so that the others show an operation.
    return found | fields_of(
        "rebalance --yes --no-wait", "pause", "status", "wait", "health", "explain", "history", "resume", "clear --yes"
    )


@pytest.mark.redis
def test_nothing_public_is_removed_or_changed(bench: Bench, run: Run) -> None:
    promised = set(PROMISED.read_text().splitlines())
    found = surface.declared() | json_of_commands(bench, run)

    broken = surface.breaks(promised, found)
    assert not broken, "programs written for a release would break:\n" + "\n".join(broken)
    if os.environ.get("SURFACE") == "add":
        PROMISED.write_text("".join(f"{entry}\n" for entry in sorted(found)))


@pytest.mark.parametrize(
    ("changed", "is_break"),
    [
        (lambda a, b=1, d=3, *, c=2, e=4: None, False),
        (lambda a=0, b=1, c=2: None, False),
        (lambda a, b=1: None, True),
        (lambda x, b=1, *, c=2: None, True),
        (lambda a, d=3, b=1, *, c=2: None, True),
        (lambda a, *, b=1, c=2: None, True),
        (lambda a, b, *, c=2: None, True),
        (lambda a, b=1, *, c=2, d: None, True),
    ],
    ids=["added", "relaxed", "removed", "renamed", "moved", "keyword only", "default removed", "required added"],
)
def test_which_changes_of_a_signature_break(changed, is_break: bool) -> None:
    promised = set(surface.python(lambda a, b=1, *, c=2: None, "f"))
    assert bool(surface.breaks(promised, set(surface.python(changed, "f")))) is is_break


@pytest.mark.parametrize(
    ("changed", "is_break"),
    [
        ([click.Option(["-t", "--to"]), click.Argument(["node"], required=False)], False),
        ([], True),
        ([click.Option(["--to"], is_flag=True)], True),
        ([click.Option(["--to"], required=True)], True),
        ([click.Option(["--to"]), click.Argument(["node"])], True),
    ],
)
def test_which_changes_of_a_command_break(changed, is_break: bool) -> None:
    before, after = (
        set(surface.commands(click.Command("c", params=p), "c")) for p in ([click.Option(["--to"])], changed)
    )
    assert bool(surface.breaks(before, after)) is is_break


def test_a_function_cannot_become_or_cease_to_be_a_coroutine() -> None:
    async def awaited(a): ...

    one, other = (set(surface.python(function, "f")) for function in (awaited, lambda a: None))
    assert surface.breaks(one, other) == ["gone: f() is awaited"]
    assert surface.breaks(other, one) == ["new: f() requires await"]


def test_a_function_may_gain_an_overload() -> None:
    @overload
    def changed(a, b=1): ...
    @overload
    def changed(*, c): ...
    def changed(*args, **kwargs): ...

    found = set(surface.python(changed, "f"))
    assert surface.breaks(set(surface.python(lambda a, b=1: None, "f")), found) == []
    assert "f(c=)" in found
