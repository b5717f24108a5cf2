%% Finds the queues that a message may reach, without sending it anywhere. RabbitMQ's own routing would not do: an
%% exchange of a plugin may store the message that it routes, or choose by chance.
-module(rmqcluster_destinations).
-export([of_exchange/3, of_dead_letters/2]).

%% Returns the records of the queues to which the exchange with this name may route the message.
of_exchange(VHost, Name, Message) ->
    Names = lists:usort(reached([rabbit_misc:r(VHost, exchange, Name)], Message, [])),
    [Queue || Resource <- Names, {ok, Queue} <- [rabbit_amqqueue:lookup(Resource)]].

reached([], _, _) -> [];
reached([{resource, _, queue, _} = Queue | Rest], Message, Seen) -> [Queue | reached(Rest, Message, Seen)];
reached([Exchange | Rest], Message, Seen) ->
    case lists:member(Exchange, Seen) of
        true -> reached(Rest, Message, Seen);
        false -> reached(next(Exchange, Message) ++ Rest, Message, [Exchange | Seen])
    end.

next({resource, VHost, exchange, <<>>}, Message) ->
    [rabbit_misc:r(VHost, queue, Key) || Key <- mc:routing_keys(Message)];
next(Resource, Message) ->
    case rabbit_exchange:lookup(Resource) of
        {ok, Exchange} -> with_alternate(Exchange, bound(element(3, Exchange), Exchange, Message));
        {error, not_found} -> []
    end.

bound(direct, Exchange, Message) -> rabbit_exchange_type_direct:route(Exchange, Message, #{});
bound(topic, Exchange, Message) -> rabbit_exchange_type_topic:route(Exchange, Message, #{});
bound(headers, Exchange, Message) -> rabbit_exchange_type_headers:route(Exchange, Message, #{});
bound(_, Exchange, _) -> rabbit_router:match_routing_key(element(2, Exchange), ['_']).

with_alternate(Exchange, []) ->
    Name = rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, Exchange),
    [rabbit_misc:r(element(2, Exchange), exchange, Name) || is_binary(Name)];
with_alternate(_, Destinations) ->
    Destinations.

%% Returns the other queues to which the message may be dead-lettered from these, in any number of steps.
of_dead_letters(Queues, Message) -> followed([{Queue, Message} || Queue <- Queues], seen(Queues, #{})).

%% Seen has the queues that were found, and the routes that were followed: the queues of a fanout often share one.
followed([], _) ->
    [];
followed([{Queue, Message} | Rest], Seen) ->
    case dead_letter(Queue, Message) of
        {Route, Dead} when not is_map_key(Route, Seen) ->
            Targets = of_exchange(amqqueue:get_vhost(Queue), element(1, Route), Dead),
            New = [Target || Target <- Targets, not is_map_key(amqqueue:get_name(Target), Seen)],
            New ++ followed([{Target, Dead} || Target <- New] ++ Rest, seen(New, Seen#{Route => true}));
        _ -> followed(Rest, Seen)
    end.

%% Returns {{Exchange, RoutingKeys}, Message} with which the queue would dead-letter the message, or `none`.
dead_letter(Queue, Message) ->
    case rmqcluster_queue_records:setting(<<"dead-letter-exchange">>, Queue) of
        undefined -> none;
        Exchange ->
            Dead = case rmqcluster_queue_records:setting(<<"dead-letter-routing-key">>, Queue) of
                undefined -> Message;
                Key -> mc:set_annotation(rk, [Key], Message)
            end,
            {{Exchange, mc:routing_keys(Dead)}, Dead}
    end.

seen(Queues, Seen) -> maps:merge(Seen, maps:from_keys(lists:map(fun amqqueue:get_name/1, Queues), true)).
