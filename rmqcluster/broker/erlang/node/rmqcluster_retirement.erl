%% The steps by which a member leaves its cluster and the stream coordinator. StayingNames are the members that stay.
-module(rmqcluster_retirement).
-export([mark_drained/0, close_clients/0, place_coordinator/1, leave/1, coordinator_needs/2]).

coordinator() -> rabbit_stream_coordinator.
lookup_ms() -> 2000.
answer_ms() -> 10000.

%% Marks this broker as being in maintenance.
%% Unlike RabbitMQ's drain, this leaves its replicas running: if a queue has two, removing one needs the votes of both.
mark_drained() ->
    rabbit_maintenance:mark_as_being_drained(),
    null.

%% Suspends this broker's listeners, and closes its client connections.
close_clients() ->
    _ = (catch rabbit_maintenance:suspend_all_client_listeners()),
    _ = rabbit_maintenance:close_all_client_connections(),
    null.

%% Tells whether the coordinator has a server on each staying member, and is led by one of them. If not, it takes one
%% step towards that, so call it until it returns true.
%% The coordinator's leader adds running members by itself, but some versions check only once a minute, so it is
%% prompted.
place_coordinator(StayingNames) ->
    Staying = as_nodes(StayingNames),
    case find_coordinator(Staying) of
        none -> true;
        {ok, Servers, {_, LeaderNode} = Leader} ->
            case {Staying -- [Node || {_, Node} <- Servers], lists:member(LeaderNode, Staying)} of
                {[], true} -> true;
                {[], false} -> catch ra:transfer_leadership(Leader, {coordinator(), hd(Staying)}), false;
                _ -> ra:cast_aux_command(Leader, maybe_resize_coordinator_cluster), false
            end;
        _ -> false
    end.

%% Takes this broker out of the coordinator, and stops the RabbitMQ application.
%% Both steps are in one call, because the coordinator takes a member back as long as its application runs.
leave(StayingNames) ->
    Server = {coordinator(), node()},
    _ = case find_coordinator(as_nodes(StayingNames)) of
        none -> ok;
        {ok, _, Leader} ->
            case ra:remove_member(Leader, Server, answer_ms()) of
                {ok, _, _} -> catch ra:force_delete_server(coordination, Server);
                {error, not_member} -> ok
            end
    end,
    ok = rabbit:stop(),
    null.

%% Tells whether the coordinator might lose its majority without the node NodeName. It might if that node is one of
%% fewer than three servers, or if the coordinator did not answer.
coordinator_needs(StayingNames, NodeName) ->
    case find_coordinator(as_nodes(StayingNames)) of
        none -> false;
        {ok, Servers, _} -> lists:keymember(binary_to_atom(NodeName), 2, Servers) andalso length(Servers) < 3;
        _ -> true
    end.

as_nodes(Names) -> lists:map(fun erlang:binary_to_atom/1, Names).

%% Returns the answer of `ra:members`, or `none` if no server of it runs, as in a cluster that never had a stream.
find_coordinator(Staying) ->
    case [{coordinator(), Node} || Node <- Staying ++ nodes() ++ [node()],
            is_pid(rpc:call(Node, erlang, whereis, [coordinator()], lookup_ms()))] of
        [] -> none;
        [First | _] -> ra:members(First, answer_ms())
    end.
