"""The loader of our Erlang modules, in an Erlang VM without a broker."""

import subprocess

import pytest

from rmqcluster.broker.erlang import SMALL_VM
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node import broker_code
from tests.support.common import PATIENCE_SECONDS


def release(number):
    source = f"-module(rmqcluster_x). -export([wait/0]). wait() -> receive From -> From ! {number} end."
    return Modules("rmqcluster_x", "rmqcluster_code", generated=[source])


def value_of(expression):
    program = f'io:format("~0p", [catch begin {expression} end]), halt().'
    return subprocess.check_output(
        ["erl", *SMALL_VM, "-noshell", "-eval", program], text=True, timeout=PATIENCE_SECONDS
    )


def test_only_unquoted_names_of_modules_get_the_hash():
    shared = "'rmqcluster_conversion', \"rmqcluster_conversion\", rmqcluster_gate, rmqcluster_fence_like"

    assert broker_code.MODULES.renamed(shared) == shared
    assert broker_code.MODULES.renamed("rmqcluster_fence") in set(broker_code.MODULES.names) - {"rmqcluster_fence"}
    assert Modules("rmqcluster_janitor").renamed("rmqcluster_janitor") == "rmqcluster_janitor"


def module(name, body):
    return f"-module(rmqcluster_{name}). -export([f/0]). f() -> {body}."


def test_a_module_gets_a_new_name_only_if_it_or_what_it_needs_has_changed():
    def names(outer, inner):
        texts = [module("outer", f"{outer} + rmqcluster_inner:f()"), module("inner", inner)]
        return set(Modules("rmqcluster_outer", generated=texts).names)

    [kept] = names(1, 1) & names(2, 1)

    assert kept.startswith("rmqcluster_inner_")
    assert not names(1, 1) & names(1, 2)


def test_neither_a_comment_nor_a_string_nor_a_resident_module_is_needed():
    body = '{$%, $", "rmqcluster_fifo %", rmqcluster_purges:since(0), rmqcluster_limits:gauges()} % rmqcluster_code\n'

    names = Modules("rmqcluster_x", generated=[module("x", body)]).names

    assert [name.rpartition("_")[0] for name in names] == ["rmqcluster_limits", "rmqcluster_x"]


@pytest.mark.ci
def test_callers_that_load_overlapping_modules_at_once_all_succeed(needs_erlang):
    shared = module("shared", "1")
    calls = [
        Modules(f"rmqcluster_x{n}", generated=[shared, module(f"x{n}", f"{n} + rmqcluster_shared:f()")]).run(
            f"exit(rmqcluster_x{n}:f())"
        )
        for n in range(6)
    ]
    monitors = ", ".join(f"spawn_monitor(fun() -> {call} end)" for call in calls)

    assert value_of(f"[receive {{_, Ref, _, _, Sum}} -> Sum end || {{_, Ref}} <- [{monitors}]]") == "[1,2,3,4,5,6]"


@pytest.mark.ci
def test_a_process_keeps_its_code_whatever_is_loaded_later(needs_erlang):
    starts = ", ".join(release(number).run("spawn(rmqcluster_x, wait, [])") for number in (1, 2, 3, 1))

    assert value_of(f"[begin Pid ! self(), receive Number -> Number end end || Pid <- [{starts}]]") == "[1,2,3,1]"


@pytest.mark.ci
def test_a_broker_that_cannot_load_the_code_compiles_it_and_one_that_is_away_is_named(needs_erlang):
    copy = """
        code:delete(rmqcluster_x), code:purge(rmqcluster_x),
        Key = {'rmqcluster_code', rmqcluster_x},
        persistent_term:put(Key, setelement(2, persistent_term:get(Key), <<"of a newer Erlang">>)),
        logger:set_primary_config(level, none),
        {rmqcluster_code:copy(rmqcluster_x, [node(), away@localhost]), erlang:module_loaded(rmqcluster_x)}"""

    assert value_of(release(1).run(copy)) == "{[away@localhost],true}"
