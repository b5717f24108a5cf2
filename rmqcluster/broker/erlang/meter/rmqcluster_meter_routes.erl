%% Follows the routes of queues' dead letters, and finds those on which they are lost.
%%
%% RabbitMQ neither counts nor logs most of these losses. No message is routed for this, since that has side effects in
%% the exchanges of some plugins. Where the route depends on what is not known, the dead letters are taken to arrive.
%% A routing key is `any` if it is not known.
-module(rmqcluster_meter_routes).
-export([losses/2, has_exchange/1, reach_queues/2, dead_end/2]).
-import(rmqcluster_meter_tools, [text/1, grouped/1, setting/2, limit/2, overflow/1]).

keys_max() -> 20.  % that are followed for one queue
keys_shown() -> 3.
hops_max() -> 5.  % exchanges in a row, or queues in a cycle
branches_max() -> 10.  % an exchange with more destinations for a message is taken to deliver it

%% Returns, by name, the fields of a `DeadEnd` for each of Queues whose dead letters would be lost. Cluster has the
%% `rows` that the queues' leaders have reported, the counts of `consumers`, and the `running` members.
losses(Queues, Cluster) ->
    case [Queue || Queue <- Queues, exchange(Queue) =/= none] of
        [] -> #{};
        Senders ->
            Map = maps:merge(Cluster, bindings()),
            Starts = [{Queue, exchange(Queue), keys(Queue, Map)} || Queue <- Senders],
            %% Many queues share an exchange and a key, so each pair is followed once.
            Pairs = lists:usort([{Exchange, Key} || {_, Exchange, Keys} <- Starts, Key <- Keys]),
            Targets = maps:from_list([{Pair, targets(Exchange, Key, [], Map)} || {Exchange, Key} = Pair <- Pairs]),
            maps:from_list([{amqqueue:get_name(Queue), dead_end(Queue, Finding)} || {Queue, Exchange, Keys} <- Starts,
                #{} = Finding <- [loss(Queue, [{Key, map_get({Exchange, Key}, Targets)} || Key <- Keys], Map)]])
    end.

%% Indexes the bindings by source, by source and key, and by destination.
bindings() ->
    All = [{element(2, Binding), element(3, Binding), element(4, Binding)}
        || Binding <- rabbit_binding:list_explicit()],
    #{from => grouped([{Source, Destination} || {Source, _, Destination} <- All]),
      by_key => grouped([{{Source, Key}, Destination} || {Source, Key, Destination} <- All]),
      into => grouped([{Destination, {Source, Key}} || {Source, Key, Destination} <- All])}.

%% Returns the name of the queue's dead-letter exchange, or `none`. The argument wins over a policy.
exchange(Queue) ->
    case setting(Queue, <<"dead-letter-exchange">>) of
        [Name | _] -> {resource, amqqueue:get_vhost(Queue), exchange, Name};
        [] -> none
    end.

has_exchange(Queue) -> element(1, rabbit_exchange:lookup(exchange(Queue))) =:= ok.

%% Tells whether the queue's dead-letter exchange is sure to pass each of these keys straight to a queue.
reach_queues(Queue, Keys) ->
    Name = exchange(Queue),
    {ok, Exchange} = rabbit_exchange:lookup(Name),
    Destinations = fun(Key) ->
        case {Name, element(3, Exchange)} of
            {{resource, _, _, <<>>}, _} -> targets(Name, Key, [], #{});
            {_, topic} -> rabbit_db_topic_exchange:match(Name, Key, #{});
            {_, Type} -> [element(4, Binding) || Binding <- rabbit_binding:list_for_source(Name),
                Type =:= fanout orelse (Type =:= direct andalso element(3, Binding) =:= Key)]
        end
    end,
    Keys =/= [] andalso lists:all(fun(Key) -> lists:keymember(queue, 3, Destinations(Key)) end, Keys).

%% Returns the routing keys of the queue's dead letters. Unless it sets one, they keep the key that brought them there:
%% that of a binding or, without any, the queue's name.
keys(Queue, #{into := Into}) ->
    {resource, _, _, OwnName} = Name = amqqueue:get_name(Queue),
    case {setting(Queue, <<"dead-letter-routing-key">>), maps:get(Name, Into, [])} of
        {[Key | _], _} -> [Key];
        {[], []} -> [OwnName];
        {[], Bindings} ->
            {Followed, Others} = lists:split(min(keys_max(), length(Bindings)), Bindings),
            lists:usort([any || Others =/= []] ++ [only_key(Source, Key) || {Source, Key} <- Followed])
    end.

%% Returns the one routing key that a binding lets through, or `any`.
only_key(Source, Key) ->
    case {[element(3, Exchange) || {ok, Exchange} <- [rabbit_exchange:lookup(Source)]],
          binary:match(Key, [<<"*">>, <<"#">>])} of
        {[direct], _} -> Key;
        {[topic], nomatch} -> Key;
        _ -> any
    end.

%% Returns the names of the queues that a message may reach from a queue or an exchange, and `unknown` for a route that
%% cannot be followed. Passed has the exchanges on the way here.
targets({resource, _, queue, _} = Name, _, _, _) -> [Name];
targets({resource, _, exchange, <<>>}, any, _, _) -> [unknown];
targets({resource, VHost, exchange, <<>>}, Key, _, _) ->
    [Name || Name <- [{resource, VHost, queue, Key}], rabbit_amqqueue:exists(Name)];
targets({resource, _, exchange, _} = Name, Key, Passed, Map) ->
    case {lists:member(Name, Passed), length(Passed) < hops_max(), rabbit_exchange:lookup(Name)} of
        {false, true, {ok, Exchange}} ->
            Branches = lists:sublist(next(Exchange, Key, Map), branches_max() + 1),
            case length(Branches) > branches_max() of
                true -> [unknown];
                false -> [Target || Next <- Branches, Target <- targets(Next, Key, [Name | Passed], Map)]
            end;
        {false, false, _} -> [unknown];
        _ -> []
    end;
targets(unknown, _, _, _) -> [unknown].

%% Returns the destinations to which an exchange may pass a message, including its alternate exchange.
next(Exchange, Key, #{from := From, by_key := ByKey} = Bindings) ->
    {resource, VHost, _, _} = Name = element(2, Exchange),
    Alternates = [{resource, VHost, exchange, Alternate} || Alternate
        <- [rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, Exchange)], is_binary(Alternate)],
    OrAlternates = fun([]) -> Alternates; (Matching) -> Matching end,
    case element(3, Exchange) of
        fanout -> OrAlternates(maps:get(Name, From, []));
        direct when Key =/= any -> OrAlternates(maps:get({Name, Key}, ByKey, []));
        topic when Key =/= any ->
            try OrAlternates(rabbit_db_topic_exchange:match(Name, Key, #{}))
            catch error:undef -> next(Exchange, any, Bindings)
            end;
        Type when Type =:= direct; Type =:= topic; Type =:= headers -> Alternates ++ maps:get(Name, From, []);
        _ -> [unknown]
    end.

%% Returns where the queue's dead letters are lost, or `none`. Routes has {Key, Targets} for each of their keys.
loss(Queue, Routes, Map) ->
    Fates = case has_exchange(Queue) of
        true -> [{Key, fate(Targets, Key, [Queue], Map)} || {Key, Targets} <- Routes];
        false -> [{any, #{cause => no_exchange}}]
    end,
    %% With at-least-once the queue holds them instead, unless the target confirms them.
    IsHeld = fun(Cause) -> Cause =/= drops_head andalso strategy(Queue) =:= at_least_once end,
    case [Fate || {_, #{cause := Cause} = Fate} <- Fates, not IsHeld(Cause)] of
        [] -> none;
        [First | _] ->
            Keys = [Key || {Key, Fate} <- Fates, Fate =:= First],
            First#{keys => Keys -- [any], is_partial => length(Keys) < length(Fates)}
    end.

%% Returns `arrives` if one of the targets keeps a dead letter, and else why the first does not. Path has the queues
%% that it has left, the latest first.
fate([], _, _, _) -> #{cause => no_route};
fate([unknown | _], _, _, _) -> arrives;
fate([{resource, _, _, TargetName} = Name | Others], Key, Path, Map) ->
    Cause = case rabbit_amqqueue:lookup(Name) of {ok, Target} -> refusal(Target, Key, Path, Map); _ -> none end,
    case Cause =:= none orelse (Others =/= [] andalso fate(Others, Key, Path, Map) =:= arrives) of
        true -> arrives;
        false -> #{cause => Cause, target => TargetName}
    end.

%% Returns why a queue loses a dead letter, or `none`. A full quorum queue that refuses publishers takes it anyway.
refusal(Target, Key, Path, #{rows := Rows, running := Running} = Map) ->
    Name = amqqueue:get_name(Target),
    IsFull = case Rows of #{Name := {_, #{is_full := true}}} -> true; _ -> false end,
    Type = amqqueue:get_type(Target),
    IsAway = lists:member(Type, [rabbit_classic_queue, rabbit_quorum_queue])
        andalso not lists:member(amqqueue:qnode(Target), Running),
    case {closes_cycle(Target, Key, Path, Map), Type, overflow(Target), exchange(Target)} of
        {true, _, _, _} -> cycle;
        _ when IsAway -> unavailable;
        {_, _, <<"drop-head">>, none} when IsFull -> drops_head;
        {_, rabbit_classic_queue, <<"reject-publish">>, _} when IsFull -> full;
        {_, rabbit_classic_queue, <<"reject-publish-dlx">>, none} when IsFull -> full;
        _ -> none
    end.

%% Tells whether a dead letter has been in Target before, or can only expire from there into such a queue. RabbitMQ
%% drops it then, unless it was rejected on the way. So a loop counts only if none of its queues has a consumer.
closes_cycle(Target, Key, Path, #{consumers := Consumers} = Map) ->
    Names = [amqqueue:get_name(Queue) || Queue <- [Target | Path]],
    Expires = fun() -> limit(Target, <<"message-ttl">>) =/= null andalso exchange(Target) =/= none end,
    lists:member(hd(Names), tl(Names))
        orelse length(Path) < hops_max() andalso maps:with(Names, Consumers) =:= #{} andalso Expires()
            andalso strategy(Target) =/= at_least_once andalso expires_into_cycle(Target, Key, Path, Map).

expires_into_cycle(Queue, Key, Path, Map) ->
    NextKey = hd(setting(Queue, <<"dead-letter-routing-key">>) ++ [Key]),
    case targets(exchange(Queue), NextKey, [], Map) of
        [{resource, _, _, _} = Name] ->
            lists:any(fun(Next) -> closes_cycle(Next, NextKey, [Queue | Path], Map) end,
                [Next || {ok, Next} <- [rabbit_amqqueue:lookup(Name)]]);
        _ -> false
    end.

%% Returns the queue's dead-letter strategy. It is `fallen_back` if at-least-once was asked for, and RabbitMQ uses
%% at-most-once because the queue does not refuse publishers at its limit.
strategy(Queue) ->
    case {amqqueue:get_type(Queue), setting(Queue, <<"dead-letter-strategy">>), overflow(Queue)} of
        {rabbit_quorum_queue, [<<"at-least-once">> | _], <<"reject-publish">>} -> at_least_once;
        {rabbit_quorum_queue, [<<"at-least-once">> | _], _} -> fallen_back;
        _ -> at_most_once
    end.

%% Completes a finding to the fields of a `DeadEnd`, with what its remedy needs to know.
dead_end(Queue, Finding) ->
    {resource, _, _, ExchangeName} = Name = exchange(Queue),
    IsArgument = fun(Key) -> lists:keymember(Key, 1, amqqueue:get_arguments(Queue)) end,
    Finding#{exchange => text(ExchangeName), strategy => strategy(Queue),
        target => text(maps:get(target, Finding, <<>>)),
        keys => [text(Key) || Key <- lists:sublist(lists:usort(maps:get(keys, Finding, [])), keys_shown())],
        is_exchange_fixed => IsArgument(<<"x-dead-letter-exchange">>),
        is_key_fixed => IsArgument(<<"x-dead-letter-routing-key">>),
        declaration => hd([declaration(Exchange) || {ok, Exchange} <- [rabbit_exchange:lookup(Name)]] ++ [#{}])}.

%% Returns an exchange's properties as a definitions file has them. Of its arguments, only texts and numbers are kept.
declaration(Exchange) ->
    [exchange, _, Type, IsDurable, IsAutoDelete, IsInternal, Arguments | _] = tuple_to_list(Exchange),
    Texts = [{text(Key), text(Value)} || {Key, longstr, Value} <- Arguments],
    Numbers = [{text(Key), Value} || {Key, _, Value} <- Arguments, is_integer(Value)],
    #{type => Type, durable => IsDurable, auto_delete => IsAutoDelete, internal => IsInternal,
      arguments => maps:from_list(Texts ++ Numbers)}.
