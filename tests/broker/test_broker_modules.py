"""The loader of our Erlang modules, and the repair of a stream coordinator, in an Erlang VM without a broker."""

import subprocess

import pytest

from rmqcluster.broker.erlang import SMALL_VM, function, quoted
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node import broker_code
from tests.support.common import PATIENCE_SECONDS


def release(number, **options):
    source = f"-module(rmqcluster_x). -export([wait/0]). wait() -> receive From -> From ! {number} end."
    return Modules("rmqcluster_x", "shared/rmqcluster_code", generated=source, **options)


def value_of(expression):
    program = f'io:format("~0p", [catch begin {expression} end]), halt().'
    return subprocess.check_output(
        ["erl", *SMALL_VM, "-noshell", "-eval", program], text=True, timeout=PATIENCE_SECONDS
    )


def test_only_unquoted_names_of_modules_get_the_hash():
    shared = "'rmqcluster_conversion', \"rmqcluster_conversion\", rmqcluster_gate, rmqcluster_fence_like"

    assert broker_code.MODULES.renamed(shared) == shared
    assert broker_code.MODULES.renamed("rmqcluster_fence") in set(broker_code.MODULES.names) - {"rmqcluster_fence"}
    assert release(1, is_resident=True).renamed("rmqcluster_x") == "rmqcluster_x"


@pytest.mark.ci
def test_a_process_keeps_its_code_whatever_is_loaded_later(needs_erlang):
    starts = ", ".join(release(number).run("spawn(rmqcluster_x, wait, [])") for number in (1, 2, 3, 1))

    assert value_of(f"[begin Pid ! self(), receive Number -> Number end end || Pid <- [{starts}]]") == "[1,2,3,1]"


@pytest.mark.ci
def test_a_broker_that_cannot_load_the_code_compiles_it_and_one_that_is_away_is_named(needs_erlang):
    copy = """
        code:delete(rmqcluster_x), code:purge(rmqcluster_x),
        {Beams, Parsed} = persistent_term:get(rmqcluster_x),
        persistent_term:put(rmqcluster_x, {[{Name, "", <<"of a newer Erlang">>} || {Name, _, _} <- Beams], Parsed}),
        logger:set_primary_config(level, none),
        {rmqcluster_code:copy(rmqcluster_x, [node(), away@localhost]), erlang:module_loaded(rmqcluster_x)}"""

    assert value_of(release(1).run(copy)) == "{[away@localhost],true}"


# Runs start_coordinator.erl on the member `here`, whose server is lost, and yields what it does about that. The running
# servers count those in Group, and States maps each other member to its server's state.
REPAIR = """
    Calls = fun
        ({erlang, node}, []) -> here;
        ({global, trans}, [_, Locked, _, _]) -> Locked();
        ({ra, restart_server}, _) -> {error, name_not_registered};
        ({erpc, multicall}, _) -> [{ok, {ok, [{rabbit_stream_coordinator, Node} || Node <- Group], leader}}];
        ({rabbit_nodes, list_members}, []) -> [here | maps:keys(States)];
        ({rpc, call}, [Node, _, Asked | _]) -> case {map_get(Node, States), Asked} of
            {running, whereis} -> self();
            {away, _} -> {badrpc, nodedown};
            {stopped, uid_of} -> <<"uid">>;
            _ -> undefined end;
        ({erpc, call}, _) -> {ok, #{}};
        ({ra, new_uid}, _) -> <<"uid">>;
        ({ra, start_server}, _) -> throw(starts_empty);
        ({rmqcluster_removal, leave}, _) -> throw(leaves);
        ({Module, Function}, Arguments) -> apply(Module, Function, Arguments);
        (Fun, Arguments) -> apply(Fun, Arguments)
    end,
    {ok, Expressions} = erl_parse:parse_exprs(element(2, erl_scan:string(Source))),
    try erl_eval:exprs(Expressions, [], none, {value, Calls}) catch throw:Act -> Act; error:{badmatch, _} -> waits end
"""


@pytest.mark.ci
@pytest.mark.parametrize(
    ("group", "states", "act"),
    [
        ("b c", "running running", "leaves"),
        ("b c", "running lost", "starts_empty"),
        ("b c", "running away", "waits"),
        ("b c", "lost lost", "waits"),
        ("b c d e", "running stopped lost lost", "waits"),
        ("b c", "running lost lost", "starts_empty"),
        ("b c", "running lost away", "waits"),
        ("b c", "running lost stopped", "waits"),
    ],
)
def test_an_empty_coordinator_starts_only_if_no_longer_log_can_return(needs_erlang, group, states, act):
    by_member = ", ".join(f"{member} => {state}" for member, state in zip("bcde", states.split(), strict=False))
    source = quoted(f"{function('streams/start_coordinator')}().")
    given = f"Source = {source}, Group = [here, {', '.join(group.split())}], States = #{{{by_member}}}"

    assert value_of(f"{given}, {REPAIR}") == act
