%% Describes each queue for an inspection, from its record and the result of rmqcluster_inspection_rounds.erl.
-module(rmqcluster_inspection_rows).
-export([rows/3]).

answer_ms() -> 2000.

%% Returns a row for each queue, except for exclusive ones and those of unknown types. A row is [VHost, Name, Type,
%% Durable, Leader, Members, Online, CaughtUp, Target, IsReconciled, Ready, Bytes, Limit, CollectsDeadLetters, Lagging,
%% NamedFields]. Target is the number of replicas that the queue asks for, or null. IsReconciled means that RabbitMQ
%% itself maintains that number.
rows(Queues, Running, #{nodes := Nodes} = Rounds) ->
    Seen = Rounds#{running => Running, collectors => collectors(Queues, Nodes), uids => uids(Nodes),
        reconciles => application:get_env(rabbit, quorum_membership_reconciliation_enabled, false) =:= true},
    Types = #{rabbit_quorum_queue => quorum, rabbit_stream_queue => stream, rabbit_classic_queue => classic},
    [row(Type, Queue, Seen) || Queue <- Queues, amqqueue:get_exclusive_owner(Queue) =:= none,
        {ok, Type} <- [maps:find(amqqueue:get_type(Queue), Types)]].

row(Type, Queue, #{counts := Counts, collectors := Collectors, lagging := Lagging, running := Running} = Seen) ->
    {resource, VHost, queue, Name} = Resource = amqqueue:get_name(Queue),
    Group = group(Queue),
    [Leader | _] = Replicas = replicas(Type, Group, Queue, Seen),
    {Ready, Unacknowledged, HeldBack, Bytes} = maps:get({Leader, Resource}, Counts, {0, 0, 0, 0}),
    NamedFields = #{unacknowledged => Unacknowledged, held_back => HeldBack, features => features(Type, Queue),
        had_no_room => lists:keymember(<<"x-rmqcluster-no-room">>, 1, amqqueue:get_arguments(Queue)),
        auto_delete => amqqueue:is_auto_delete(Queue), mirrored => is_mirrored(Queue, Running),
        ids => ids(Queue, Seen)},
    [VHost, Name, Type, amqqueue:is_durable(Queue)] ++ Replicas ++ target(Type, Queue, Seen)
        ++ [Ready, Bytes, limit(Type, Queue), is_map_key(Resource, Collectors)]
        ++ [maps:get(Group, Lagging, []), NamedFields].

group(Queue) ->
    case {amqqueue:get_pid(Queue), amqqueue:get_type_state(Queue)} of
        {{RaName, _}, _} -> RaName;
        {_, #{name := Id}} -> iolist_to_binary(Id);
        _ -> none
    end.

%% Returns [Leader, Members, Online, CaughtUp].
replicas(classic, _, Queue, _) ->
    case amqqueue:get_pid(Queue) of
        Pid when is_pid(Pid) -> [node(Pid), [], [], []];
        _ -> [null, [], [], []]
    end;
replicas(_, Group, Queue, #{leaders := Leaders, replicas := Replicas}) ->
    {_, Leader, Goal} = maps:get(Group, Leaders, {0, null, none}),
    Members = rmqcluster_queue_records:replica_nodes(Queue),
    Online = [{Member, Replica} || Member <- Members, {ok, Replica} <- [maps:find({Group, Member}, Replicas)]],
    [Leader, Members, [Member || {Member, _} <- Online],
     [Member || {Member, {IsVoter, At}} <- Online, IsVoter, Goal =/= none, At >= Goal]].

%% Returns [Target, IsReconciled].
target(quorum, Queue, #{reconciles := Reconciles}) ->
    Own = either(argument(Queue, <<"x-quorum-target-group-size">>), policy(Queue, <<"target-group-size">>)),
    Target = either(argument(Queue, <<"x-quorum-initial-group-size">>), Own),
    case Reconciles andalso Own =/= null of
        true -> [max(Target, Own), true];
        false -> [Target, false]
    end;
target(stream, Queue, _) ->
    [either(policy(Queue, <<"initial-cluster-size">>), argument(Queue, <<"x-initial-cluster-size">>)), false];
target(classic, _, _) -> [null, false].

%% Returns a queue's length limit if its overflow setting refuses publishers, and otherwise null.
%% In a quorum queue the policy wins over the argument, and reject-publish-dlx acts as drop-head.
limit(Type, Queue) ->
    Overflow = text_setting(Queue, <<"overflow">>),
    Refuses = case {Type, rabbit_policy:get(<<"overflow">>, Queue)} of
        {quorum, undefined} -> Overflow =:= <<"reject-publish">>;
        {quorum, OfPolicy} -> OfPolicy =:= <<"reject-publish">>;
        _ -> lists:member(Overflow, [<<"reject-publish">>, <<"reject-publish-dlx">>])
    end,
    case Refuses of
        true -> min(argument(Queue, <<"x-max-length">>), policy(Queue, <<"max-length">>));
        false -> null
    end.

%% Returns a classic queue's arguments that may keep it from being converted. Its overflow may be a policy's.
%% For an expiring queue, `default` tells whether its vhost's is quorum.
features(classic, Queue) ->
    {VHost, Expires} = {amqqueue:get_vhost(Queue), argument(Queue, <<"x-expires">>)},
    maps:filter(fun(_, Value) -> Value =/= null end, #{
        <<"x-max-priority">> => argument(Queue, <<"x-max-priority">>),
        <<"x-expires">> => Expires,
        <<"default">> => case Expires =/= null andalso (catch rmqcluster_untyped:is_default(VHost)) of
            true -> quorum;
            _ -> null
        end,
        <<"x-overflow">> => text_setting(Queue, <<"overflow">>),
        <<"x-internal-purpose">> => text_setting(Queue, <<"internal-purpose">>)});
features(_, _) -> #{}.

%% Tells whether a classic queue has a synchronised mirror on a running node.
is_mirrored(Queue, Running) ->
    HasMirrors = erlang:function_exported(amqqueue, get_sync_slave_pids, 1),
    case HasMirrors andalso (catch amqqueue:get_sync_slave_pids(Queue)) of
        Mirrors when is_list(Mirrors) -> lists:any(fun(Mirror) -> lists:member(node(Mirror), Running) end, Mirrors);
        _ -> false
    end.

%% The ids of a queue's replicas tell it from an earlier queue of the same name.
ids(Queue, #{uids := UIdsOfNodes}) ->
    case {amqqueue:get_pid(Queue), amqqueue:get_type_state(Queue)} of
        {{RaName, _}, _} -> [erlang:phash2(UId) || #{RaName := UId} <- UIdsOfNodes];
        {_, #{name := Id}} -> [erlang:phash2(Id)];
        _ -> []
    end.

%% Returns each node's map from Ra names to ids, but only if all answer, since otherwise one queue could pass for two.
uids(Nodes) ->
    Replies = erpc:multicall(Nodes, ra_directory, list_registered, [quorum_queues], answer_ms()),
    try [maps:from_list(element(2, {ok, _} = Reply)) || Reply <- Replies] catch _:_ -> [] end.

%% Returns, as the keys of a map, the queues that collect dead letters and are no part of a delay or a retry loop.
collectors(Queues, Nodes) ->
    Forwarding = [Queue || Queue <- Queues, text_setting(Queue, <<"dead-letter-exchange">>) =/= null],
    DelayQueues = delay_queues(Forwarding, Nodes),
    {Delaying, Working} = lists:partition(fun(Queue) -> is_among(Queue, DelayQueues) end, Forwarding),
    FedAtOnce = fed_by(Working),
    FedLate = fed_by([Queue || Queue <- Delaying, is_among(Queue, FedAtOnce)]),
    maps:merge(maps:without(maps:keys(DelayQueues), FedAtOnce),
        maps:without(lists:map(fun amqqueue:get_name/1, Forwarding), FedLate)).

is_among(Queue, Names) -> is_map_key(amqqueue:get_name(Queue), Names).

%% A delay queue has a dead-letter exchange, a message TTL or `x-expires`, and no consumer: expiry is how it delivers.
delay_queues(Forwarding, Nodes) ->
    Expiring = [amqqueue:get_name(Queue) || Queue <- Forwarding, {null, null, null} =/=
        {argument(Queue, <<"x-message-ttl">>), policy(Queue, <<"message-ttl">>), argument(Queue, <<"x-expires">>)}],
    Selection = [consumer_created, [{'$1', [], [{element, 1, {element, 1, '$1'}}]}]],
    Consumed = erpc:multicall([Node || Expiring =/= [], Node <- Nodes], ets, select, Selection, answer_ms()),
    maps:without([Name || {ok, Names} <- Consumed, Name <- Names], maps:from_keys(Expiring, true)).

%% Returns the destinations of these queues' dead letters, as the keys of a map.
fed_by(Senders) ->
    Routes = lists:usort([{amqqueue:get_vhost(Queue), text_setting(Queue, <<"dead-letter-exchange">>),
        text_setting(Queue, <<"dead-letter-routing-key">>)} || Queue <- Senders]),
    Exchanges = lists:usort([rabbit_misc:r(VHost, exchange, Name) || {VHost, Name, _} <- Routes, Name =/= <<>>]),
    Bound = [element(4, Binding) || Exchange <- Exchanges,
        Bindings <- [catch rabbit_binding:list_for_source(Exchange)], is_list(Bindings), Binding <- Bindings],
    maps:from_keys(Bound ++ [rabbit_misc:r(VHost, queue, Key) || {VHost, <<>>, Key} <- Routes, Key =/= null], true).

%% These two return an integer from a queue's arguments or from its policy, or null.
argument(Queue, Key) ->
    case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), Key) of
        {_, Value} when is_integer(Value) -> Value;
        _ -> null
    end.

policy(Queue, Key) ->
    case rabbit_policy:get(Key, Queue) of
        Value when is_integer(Value) -> Value;
        _ -> null
    end.

%% Returns a text from a queue's argument, or else from its policy, or null.
text_setting(Queue, Key) ->
    case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-", Key/binary>>) of
        {longstr, Value} -> Value;
        _ -> case rabbit_policy:get(Key, Queue) of Value when is_binary(Value) -> Value; _ -> null end
    end.

either(null, Fallback) -> Fallback;
either(Preferred, _) -> Preferred.
