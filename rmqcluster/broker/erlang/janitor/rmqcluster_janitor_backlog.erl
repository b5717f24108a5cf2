%% Keeps queues from replacing their leader on a member whose heartbeats only wait behind its data on a slow link.
%%
%% Each new leader would send the same large message again and be replaced in turn, so that it is never confirmed.
%% While data arrives, this gives Ra's failure detector the heartbeats that are late.
-module(rmqcluster_janitor_backlog).
-export([watch/1]).

poll_ms() -> 500.
beat_ms() -> 100.  % as often as the member's own heartbeats
beats_in_a_row() -> 600.
late_ms() -> 200.

%% Returns when there is no link.
watch(Node) -> watch(Node, packets(Node)).

watch(_, none) -> ok;
watch(Node, Before) ->
    timer:sleep(poll_ms()),
    Packets = packets(Node),
    case Packets =/= Before andalso is_late(Node) of
        true -> watch(Node, stand_in(Node, Packets, beats_in_a_row()));
        false -> watch(Node, Packets)
    end.

%% A silent member gets no heartbeat from here, so its leaders are replaced as soon as ever.
stand_in(_, Before, BeatsLeft) when Before =:= none; BeatsLeft =:= 0 -> Before;
stand_in(Node, Before, BeatsLeft) ->
    timer:sleep(beat_ms()),
    Packets = packets(Node),
    Packets =/= Before andalso Packets =/= none andalso gen_server:cast(aten_sink, {hb, Node}),
    stand_in(Node, Packets, BeatsLeft - 1).

%% The detector's own estimate goes through a thousand samples, which would double the work of an idle broker.
is_late(Node) ->
    rmqcluster_janitor:attempt(fun() -> is_overdue(maps:find(Node, gen_server:call(aten_sink, get_data))) end, false).

is_overdue({ok, {state, HeardAt, _, _, _, _}}) ->
    is_integer(HeardAt) andalso erlang:monotonic_time(microsecond) - HeardAt > 1000 * late_ms();
is_overdue(error) -> false.

packets(Node) ->
    case net_kernel:node_info(Node, in) of
        {ok, Packets} -> Packets;
        {error, _} -> none
    end.
