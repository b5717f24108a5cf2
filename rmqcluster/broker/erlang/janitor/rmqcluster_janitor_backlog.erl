%% A job of the janitor: lets another member keep its queue leaders while the link to it is only slow. On such a link,
%% that member's Raft heartbeats wait behind its data. Without this job it would look dead, and the queues that it leads
%% would elect new leaders.
%%
%% Each new leader would send the same large message again and be replaced in turn, so the message would never be
%% confirmed. As long as data arrives from that member, this job gives Ra's failure detector (aten) heartbeats in place
%% of the late ones.
-module(rmqcluster_janitor_backlog).
-export([watch/1]).

poll_ms() -> 500.
beat_ms() -> 100.  % as often as the member's own heartbeats
beats_in_a_row() -> 600.
late_ms() -> 200.

%% Polls the link to Node, and stands in for its heartbeats when they are late although data arrives. Returns when there
%% is no link.
watch(Node) -> watch(Node, packets(Node)).

watch(_, none) -> ok;
watch(Node, PacketsBefore) ->
    timer:sleep(poll_ms()),
    Packets = packets(Node),
    case Packets =/= PacketsBefore andalso is_late(Node) of
        true -> watch(Node, stand_in(Node, Packets, beats_in_a_row()));
        false -> watch(Node, Packets)
    end.

%% Sends up to BeatsLeft heartbeats in Node's name, and returns the latest count of its packets. Each needs a new
%% packet, so a silent member gets none and its leaders are replaced as quickly as ever.
stand_in(_, PacketsBefore, BeatsLeft) when PacketsBefore =:= none; BeatsLeft =:= 0 -> PacketsBefore;
stand_in(Node, PacketsBefore, BeatsLeft) ->
    timer:sleep(beat_ms()),
    Packets = packets(Node),
    Packets =/= PacketsBefore andalso Packets =/= none andalso gen_server:cast(aten_sink, {hb, Node}),
    stand_in(Node, Packets, BeatsLeft - 1).

%% Tells whether the failure detector's last heartbeat from Node is overdue. It reads that time from the detector's
%% state: asking for its own estimate goes through a thousand samples, and would double the work of an idle broker.
is_late(Node) ->
    rmqcluster_janitor:attempt(fun() -> is_overdue(maps:find(Node, gen_server:call(aten_sink, get_data))) end, false).

is_overdue({ok, {state, HeardAt, _, _, _, _}}) ->
    is_integer(HeardAt) andalso erlang:monotonic_time(microsecond) - HeardAt > 1000 * late_ms();
is_overdue(error) -> false.

%% Returns how many packets have arrived from Node, or `none` if there is no link.
packets(Node) ->
    case net_kernel:node_info(Node, in) of
        {ok, Packets} -> Packets;
        {error, _} -> none
    end.
