%% Finds the queues that dead-letter into another, its *feeders*, and suspends them while it cannot take messages.
-module(rmqcluster_feeders).
-export([routes/2, feeders/2, park/2, parked/2]).
-import(rmqcluster_queue_records, [setting/2]).

%% Returns the vhost's exchanges, and {Name, Exchange, RoutingKey} for each of these queues that dead-letters.
routes(VHost, Queues) ->
    {rabbit_exchange:list(VHost), [{amqqueue:get_name(Q), Exchange, setting(<<"dead-letter-routing-key">>, Q)}
        || Q <- Queues, Exchange <- [setting(<<"dead-letter-exchange">>, Q)], Exchange =/= undefined]}.

%% Returns the names of the queues whose dead letters may reach one of the Targets by these routes.
feeders(_, {_, []}) ->
    [];
feeders([{resource, VHost, _, _} | _] = Targets, {AllExchanges, Senders}) ->
    Exchanges = upstream(Targets, [], AllExchanges),
    Feeds = fun
        (<<>>, undefined) -> true;
        (<<>>, Key) -> lists:member(rabbit_misc:r(VHost, queue, Key), Targets);
        (Exchange, _) -> lists:member(rabbit_misc:r(VHost, exchange, Exchange), Exchanges)
    end,
    [Name || {Name, Exchange, Key} <- Senders, Feeds(Exchange, Key)].

%% Returns the exchanges that can route to these queues or exchanges, also indirectly or through alternate exchanges.
upstream([], Visited, _) -> Visited;
upstream([{resource, _, Kind, Name} = Next | Rest], Visited, Exchanges) ->
    Alternate = fun(X) -> rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, X) end,
    Sources = [element(2, Binding) || Binding <- rabbit_binding:list_for_destination(Next)]
        ++ [element(2, X) || Kind =:= exchange, X <- Exchanges, Alternate(X) =:= Name],
    New = lists:usort(Sources) -- Visited,
    upstream(New ++ Rest, New ++ Visited, Exchanges).

%% Has a queue's process on this member run First, and then suspends it. Returns a new linked process, the holder, whose
%% end resumes it.
park(Process, First) ->
    spawn_link(fun() ->
        Holder = self(),
        catch sys:replace_state(Process, fun(State) -> First(), parked(Holder, State) end, infinity)
    end).

%% Blocks until Holder has ended. This runs in the suspended process, between two of its messages.
%% Unlike with `sys:suspend`, that process cannot stay suspended after its holder has died.
parked(Holder, State) ->
    Monitor = monitor(process, Holder),
    receive {'DOWN', Monitor, _, _, _} -> State end.
