"""Whether a follower has caught up: the real expression for one node, on a bare Erlang node with a stand-in for Ra."""

import json
import subprocess

import pytest

from rmqcluster.broker.erlang.modules import Modules

pytestmark = pytest.mark.erlang

TERM, GOAL = 3, 10  # the leader's term, and what it had applied in the first round
# What each follower has applied, written (index and term), and received.
FOLLOWERS = {
    "level": (10, 10, 3, 10),
    "idle": (9, 10, 3, 10),
    "behind": (8, 8, 3, 8),
    "of_an_old_term": (9, 10, 2, 10),
    "cannot_write": (10, 7, 3, 10),
}
RA = f"""
-module(ra).
-export([key_metrics/1, member_overview/2]).
key_metrics({{Name, _}}) ->
    {{Applied, Written, _, Received}} = persistent_term:get(Name),
    #{{state => follower, term => {TERM}, last_applied => Applied, last_written_index => Written,
       last_index => Received}}.
member_overview({{Name, _}} = Server, _) ->
    {{Applied, Written, In, Received}} = persistent_term:get(Name),
    Log = #{{last_written_index_term => {{Written, In}}, last_index => Received}},
    {{ok, #{{last_applied => Applied, log => Log}}, Server}}.
"""
SECOND_ROUND = """
{ok, ra} = compile:file("ra.erl"),
ets:new(ra_state, [named_table]),
Pong = fun Again() -> receive {'$gen_call', From, ping} -> gen_statem:reply(From, {pong, follower}), Again() end end,
Leaders = maps:from_list([begin
    persistent_term:put(Name, Log), register(Name, spawn(Pong)), ets:insert(ra_state, {Name, follower, voter}),
    {Name, %(leader)s} end || {Name, Log} <- [%(followers)s]]),
#{replicas := Replicas} = %(expression)s,
[io:format("[\\"~s\\", ~b]~n", [Name, At]) || {Name, follower, true, _, At, true} <- Replicas],
halt().
"""


@pytest.fixture(scope="module")
def reached(tmp_path_factory):
    """The index that counts for each follower; from `GOAL` on it has caught up."""
    directory = tmp_path_factory.mktemp("followers")
    (directory / "ra.erl").write_text(RA)
    followers = ", ".join(f"{{{name}, {{{', '.join(map(str, log))}}}}}" for name, log in FOLLOWERS.items())
    expression = Modules("rmqcluster_inspection_node").run("rmqcluster_inspection_node:answer(Leaders, true, false)")
    values = {"leader": f"{{{TERM}, leader, {GOAL}}}", "followers": followers, "expression": expression}
    command = ["erl", "-noinput", "-eval", SECOND_ROUND % values]
    return dict(map(json.loads, subprocess.check_output(command, cwd=directory, text=True, timeout=60).splitlines()))


def test_an_idle_follower_with_the_whole_log_has_caught_up_before_it_applies_the_last_entry(reached):
    assert (reached["level"], reached["idle"]) == (GOAL, GOAL)


def test_a_follower_that_applies_entries_but_cannot_write_them_has_not_caught_up(reached):
    assert reached["cannot_write"] == 7


def test_a_shorter_log_or_one_of_an_older_term_has_not_caught_up(reached):
    assert (reached["behind"], reached["of_an_old_term"]) == (8, 9)
