%% Drops the link to a member whose broker is frozen, as the kernel drops the link to a host without power.
%%
%% While that link lasts, whatever asks all members waits for it, such as the login of an account with a limit.
-module(rmqcluster_janitor_link).
-export([watch/1]).

poll_ms() -> 500.

%% Returns when there is no link. It counts polls, so a stall of this broker itself is not taken for silence.
watch(Node) -> watch(Node, none, 0).

watch(Node, Before, SilentMs) ->
    timer:sleep(poll_ms()),
    case net_kernel:node_info(Node, in) of
        {ok, Before} -> after_silence(Node, Before, SilentMs + poll_ms());
        {ok, Packets} -> watch(Node, Packets, 0);
        {error, _} -> ok
    end.

after_silence(Node, Packets, SilentMs) ->
    Limit = rmqcluster_janitor:silence_limit_ms(),
    spawn(fun() -> rpc:call(Node, erlang, node, [], poll_ms()) end),  % it may have had nothing to say
    case Limit > 0 andalso rmqcluster_janitor:attempt(fun() -> can_spare(Node) end, false) of
        true when SilentMs >= Limit ->
            erlang:disconnect_node(Node),
            rmqcluster_janitor:note(cleanup, "dropped the link to ~ts, which was silent for ~b ms", [Node, SilentMs]);
        true -> watch(Node, Packets, SilentMs);
        false -> watch(Node, Packets, 0)
    end.

%% Does a majority answer without it? Otherwise the cause may be one that all share.
can_spare(Node) ->
    Members = rabbit_nodes:list_members(),
    Linked = [Member || Member <- Members -- [Node], lists:member(Member, [node() | nodes()])],
    Answering = [Member || {ok, Member} <- erpc:multicall(Linked, erlang, node, [], poll_ms())],
    2 * length(Answering) > length(Members).
