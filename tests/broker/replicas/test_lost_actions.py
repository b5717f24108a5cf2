"""Which of the stream coordinator's actions count as lost, in one Erlang VM without a broker."""

from rmqcluster.broker.erlang.modules import Modules
from tests.support.stand_ins import printed_by

# The stream `log` has one member, on this node.
STAND_INS = {
    "ra": "members(_, _) -> {ok, [], leader}. member_overview(_, _) -> {ok, get(overview), leader}.",
    "rabbit_amqqueue": "list() -> [queue].",
    "amqqueue": 'get_type_state(_) -> #{name => "id"}. get_name(_) -> {resource, vhost, queue, log}.',
}
CASES = """
    Args = #{node => node()},
    Begun = #{self() => {"id", starting, Args}},
    Queued = fun(Running, Waiting) ->
        {aux_v2, Running, undefined, queue:from_list(Waiting), 64, undefined, undefined}
    end,
    Outcome = fun(Current, Aux) ->
        Streams = #{"id" => #{members => #{node() => #{current => Current}}}},
        put(overview, #{leader_id => leader, last_applied => 9, log => #{last_index => 9}, aux => Aux,
            machine => #{streams => Streams}}),
        case rmqcluster_lost_actions:list([atom_to_binary(node())]) of
            [] -> attended;
            [[vhost, log, _, 7]] -> lost;
            null -> unknown
        end
    end,
    [io:format("~s ~s~n", [Name, Outcome(Current, Aux)]) || {Name, Current, Aux} <- [
        {lost, {starting, 7}, {aux, #{}, undefined}},
        {running, {starting, 7}, {aux, Begun, undefined}},
        {lost_after_4_3, {starting, 7}, Queued(#{}, [{starting, "other", Args, action}])},
        {running_after_4_3, {starting, 7}, Queued(Begun, [])},
        {queued, {starting, 7}, Queued(#{}, [{starting, "id", Args, action}])},
        {awaits_retry, {sleeping, 1800000000000}, Queued(#{}, [])},
        {another_record, {starting, 7}, {aux_v3, #{}, undefined, queue:new()}},
        {another_queue, {starting, 7}, Queued(#{}, [{"id", starting}])}]]
"""


def test_an_action_that_waits_for_its_turn_or_a_retry_is_not_lost(needs_erlang, tmp_path):
    output = printed_by(Modules("rmqcluster_lost_actions").run(CASES), tmp_path, **STAND_INS)

    assert dict(line.split() for line in output.splitlines()) == {
        "lost": "lost",
        "running": "attended",
        "lost_after_4_3": "lost",
        "running_after_4_3": "attended",
        "queued": "attended",
        "awaits_retry": "attended",
        "another_record": "unknown",
        "another_queue": "unknown",
    }
