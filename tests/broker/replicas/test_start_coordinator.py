"""What a member does about its lost server of the stream coordinator, in an Erlang VM without a broker."""

import pytest

from rmqcluster.broker.erlang.modules import Modules
from tests.support.stand_ins import printed_by

# The running servers count the members in `group`, and `states` maps each other member to its server's state.
STAND_INS = {
    "ra": """
        restart_server(_, _) -> {error, name_not_registered}.
        new_uid(_) -> <<"uid">>.
        start_server(_, _) -> throw(starts_empty).""",
    "rabbit_nodes": "list_members() -> [node() | maps:keys(get(states))].",
    "erpc": """
        multicall(_, _, _, _, _) -> [{ok, {ok, [{rabbit_stream_coordinator, Node} || Node <- get(group)], leader}}].
        call(_, _, _, _, _) -> {ok, #{}}.""",
    "rpc": """
        call(Node, _, Asked, _, _) ->
            case {map_get(Node, get(states)), Asked} of
                {running, whereis} -> self();
                {away, _} -> {badrpc, nodedown};
                {stopped, uid_of} -> <<"uid">>;
                _ -> undefined
            end.""",
}
REMOVAL = "-module(rmqcluster_removal). -export([leave/2]). leave(_, _) -> throw(leaves)."
REPAIR = "try rmqcluster_start_coordinator:start() catch throw:Act -> Act; error:{badmatch, _} -> waits end"
# By the other members of the group, and the states of the servers on b, c and so on.
ACTS = {
    ("b c", "running running"): "leaves",
    ("b c", "running lost"): "starts_empty",
    ("b c", "running away"): "waits",
    ("b c", "lost lost"): "waits",
    ("b c d e", "running stopped lost lost"): "waits",
    ("b c", "running lost lost"): "starts_empty",
    ("b c", "running lost away"): "waits",
    ("b c", "running lost stopped"): "waits",
}


def case(group, states):
    by_member = ", ".join(f"{member} => {state}" for member, state in zip("bcde", states.split(), strict=False))
    given = f"put(group, [node(), {', '.join(group.split())}]), put(states, #{{{by_member}}})"
    return f'fun() -> {given}, io:format("~s~n", [{REPAIR}]) end()'


@pytest.mark.ci
def test_an_empty_coordinator_starts_only_if_no_longer_log_can_return(needs_erlang, tmp_path):
    cases = ", ".join(case(group, states) for group, states in ACTS)
    program = Modules("rmqcluster_start_coordinator", generated=[REMOVAL]).run(cases)

    assert dict(zip(ACTS, printed_by(program, tmp_path, **STAND_INS).split(), strict=True)) == ACTS
