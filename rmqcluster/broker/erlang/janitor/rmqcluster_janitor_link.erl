%% A job of the janitor: drops the link to a member whose broker is frozen, as the kernel drops the link to a host
%% without power.
%%
%% As long as that link lasts, whatever asks all members waits for it, such as the login of an account with a connection
%% limit.
-module(rmqcluster_janitor_link).
-export([watch/1]).

poll_ms() -> 500.

%% Polls the number of packets from Node, and returns when there is no link. Silence is measured by counting polls and
%% not by the clock, so a stall of this broker itself is not taken for it.
watch(Node) -> watch(Node, none, 0).

watch(Node, PacketsBefore, SilentMs) ->
    timer:sleep(poll_ms()),
    case net_kernel:node_info(Node, in) of
        {ok, PacketsBefore} -> after_silence(Node, PacketsBefore, SilentMs + poll_ms());
        {ok, Packets} -> watch(Node, Packets, 0);
        {error, _} -> ok
    end.

%% Handles a poll without a new packet: drops the link if the silence has reached the limit. The silence counts only
%% while the cluster can spare that member.
after_silence(Node, Packets, SilentMs) ->
    Limit = rmqcluster_janitor:silence_limit_ms(),
    spawn(fun() -> rpc:call(Node, erlang, node, [], poll_ms()) end),  % provoke a reply: the link may only be idle
    case Limit > 0 andalso rmqcluster_janitor:attempt(fun() -> can_spare(Node) end, false) of
        true when SilentMs >= Limit ->
            erlang:disconnect_node(Node),
            rmqcluster_janitor:note(cleanup, "dropped the link to ~ts, which was silent for ~b ms", [Node, SilentMs]);
        true -> watch(Node, Packets, SilentMs);
        false -> watch(Node, Packets, 0)
    end.

%% Tells whether a majority of the members answers without Node. If not, the silence may have a cause that all share.
can_spare(Node) ->
    Members = rabbit_nodes:list_members(),
    Linked = [Member || Member <- Members -- [Node], lists:member(Member, [node() | nodes()])],
    Answering = [Member || {ok, Member} <- erpc:multicall(Linked, erlang, node, [], poll_ms())],
    2 * length(Answering) > length(Members).
