"""The Erlang is in files, compiles without a warning, and calls only what each RabbitMQ has."""

import ast
import os
import re
import subprocess
from pathlib import Path

import pytest

from rmqcluster.broker import erlang
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import apt, rabbitmq
from scripts import xref

FUNS = [path for path in erlang.DIRECTORY.rglob("*.erl") if not path.name.startswith("rmqcluster_")]


def is_long(text):
    return len(text.splitlines()) > 2 or len(text) > 240


def problems_on(scripts, directory):
    xref.write_modules(directory)
    return xref.problems(xref.undefined_calls(directory, scripts), xref.guarded_calls(scripts.version))


def test_no_python_module_holds_long_erlang():
    """The exception only gives Python's constants to the modules of a conversion."""
    assert [text.splitlines()[0] for _, text in xref.inline_erlang() if is_long(text)] == ["-module(rmqcluster_room)."]


def test_erlang_is_recognised_in_strings_but_not_in_docstrings():
    code = '"""See ra:members(Id)."""\nA = f"ra:members({server})"\nB = "[N |" "| N <- nodes()]"\nC = "note: (none)"'

    assert list(xref.erlang_strings(ast.parse(code))) == ["ra:members(Given)", "[N || N <- nodes()]"]


def test_all_erlang_files_are_where_the_wheel_takes_them_from():
    assert set(xref.PACKAGE.rglob("*.erl")) == {*erlang.DIRECTORY.glob("*.erl"), *erlang.DIRECTORY.glob("*/*.erl")}


@pytest.mark.parametrize(
    ("calls", "reader"),
    [
        (r"rabbit_amqqueue:list(_down|_durable|_by_type)?\b|rabbit_db_queue:get_all", "rmqcluster_queue_records"),
        (r"vm_memory_monitor|rabbit_disk_monitor", "rmqcluster_limits"),
        (r"rabbit_runtime_parameters:\w+_global|rabbit_db_rtparams", "rmqcluster_parameters"),
    ],
)
def test_one_module_knows_each_of_these_subjects(calls, reader):
    assert {path.stem for path in erlang.DIRECTORY.rglob("*.erl") if re.search(calls, path.read_text())} == {reader}


def test_no_fun_has_a_comment_after_code():
    """It compiles, but a fun travels as one line, and the comment would swallow the rest."""
    assert FUNS
    assert [path for path in FUNS if "%" in re.sub(r'"(\\.|[^"\\])*"', "", erlang.function_in(path))] == []


@pytest.mark.erlang
def test_no_fun_receives_with_a_guard_or_a_binary_pattern(tmp_path):
    """The interpreter may load a module for those, and a `receive` inside a `receive` corrupts the VM's heap."""
    planted = {"guard": "M when is_atom(M) -> M", "binary": "{a, <<_>>} -> 1 after 0 -> 2", "body": "M -> <<_>> = M"}
    for name, clause in planted.items():
        (tmp_path / name).write_text(f"fun() -> receive {clause} end end.")
    program = f"{erlang.function_in(Path(__file__).with_name('unsafe_receives.erl'))}()."
    files = [*FUNS, *(tmp_path / name for name in planted)]

    printed = subprocess.check_output(["erl", "-noshell", "-eval", program, "-extra", *files], text=True, cwd=tmp_path)

    assert printed.splitlines() == [str(tmp_path / "guard"), str(tmp_path / "binary")]


def test_an_unlisted_call_and_a_stale_entry_are_both_problems():
    assert xref.problems({("a", "m:new/0"), ("a", "m:known/0")}, {("a", "m:known/0"), ("b", "m:new/0")}) == [
        "a calls m:new/0, which does not exist",
        "guarded.toml is stale: m:new/0 exists, or b does not call it",
    ]


@pytest.mark.erlang
@pytest.mark.ci
def test_it_compiles_and_only_planted_calls_are_unguarded(tmp_path):
    calls = "ra:a(), erpc:call(node(), ra, b, [1], 5), apply(ra, c, []), Ask(ra, d, [1, 2]), fun ra:e/3"
    xref.write_fun(tmp_path, "planted", f"fun(Ask) -> {calls} end.")

    assert problems_on(find_scripts(os.environ), tmp_path) == [
        f"planted calls ra:{function}, which does not exist" for function in ("a/0", "b/1", "c/0", "d/2", "e/3")
    ]


@pytest.mark.erlang
@pytest.mark.slow
def test_a_warning_is_an_error(tmp_path):
    xref.write_fun(tmp_path, "planted", "%% A comment.\nfun(Unused) -> ok end.")

    with pytest.raises(xref.NotCompiled, match=r"planted.erl:2: variable 'Unused' is unused"):
        xref.undefined_calls(tmp_path, find_scripts(os.environ))


@pytest.mark.erlang
@pytest.mark.slow
@pytest.mark.parametrize("series", ["3.10", "3.13", "4.1", pytest.param("4.2", marks=pytest.mark.release)])
def test_every_call_exists_or_is_guarded(series, tmp_path):
    """The newest series is checked above, and in its image by the Swarm tests."""
    assert problems_on(rabbitmq.choose(series, print), tmp_path) == []


@pytest.mark.erlang
@pytest.mark.slow
def test_every_call_exists_or_is_guarded_on_4_0(tmp_path, monkeypatch):
    """Debian 13 has it. Its package is only unpacked, and read with the Erlang of 4.1, which is OTP 27 too."""
    mirror = apt.find_mirror()
    assert mirror, "this machine has no Debian mirror; name one in DEBIAN_MIRROR"
    apt.unpack(apt.find_package(mirror, "trixie"), tmp_path / "rabbitmq")
    [home] = tmp_path.glob("rabbitmq/lib/rabbitmq_server-4.0.*")
    monkeypatch.setenv("PATH", rabbitmq.choose("4.1", print).first_on_path(os.environ)["PATH"])

    assert problems_on(find_scripts({}, home), tmp_path) == []
