%% Inspects the cluster: returns the queues with their replicas, leaders and messages, and what else a `QueueReport`
%% holds. Exclusive queues and those of unknown types are left out. broker/replicas/inspection.py explains the method,
%% and parses the result.
%%
%% Every running node is asked in two rounds, with RoundSource, the text of a call of inspect_node.erl. The other
%% arguments are:
%% - OnNodes: on_nodes.erl.
%% - ReadParts and ReadPlugins: they run parts/down_parts.erl and khepri/plugin_tables.erl on the given nodes.
%% - ReadProvisioned and ReadStranded: definitions/provisioned.erl and parts/stranded_queues.erl.
%% - The names of three global parameters: the list of queues that are classic on purpose, and a migration's journal and
%%   report.
%% - IsFull: if it is false, classic queues and all message counts are left out.
fun(OnNodes, RoundSource, ReadParts, ReadPlugins, ReadProvisioned, ReadStranded,
    OnPurposeParameter, MigrationParameter, ReportParameter, IsFull) ->
    _ = [code:ensure_loaded(Module) || Module <- [rabbit_nodes, rabbit_amqqueue, rabbit_policy]],
    %% Calls a function of rabbit_nodes by its new name, or by its old one on a release that lacks the new.
    ListNodes = fun(New, Old) -> case erlang:function_exported(rabbit_nodes, New, 0) of
        true -> rabbit_nodes:New(); false -> rabbit_nodes:Old() end end,

    %% Runs one round, and returns the answers of the nodes that gave one.
    Ask = fun(Nodes, Probe, Leading) ->
        Arguments = [Leading, Probe, Probe andalso IsFull],
        [{Node, Replicas, Streams, Counts, Room}
            || {Node, {Replicas, Streams, Counts, Room}} <- OnNodes(Nodes, RoundSource, Arguments, 10000)] end,

    %% A follower has caught up if in the second round it has what its leader had in the first.
    FirstRound = Ask(ListNodes(list_running, all_running), false, #{}),

    %% Each Raft group's leader, as {Term, Node, Index}. If several claim to lead, the highest term wins.
    Leaders = lists:foldl(fun({Name, Term, Node, Index}, ByKey) ->
        case ByKey of
            #{Name := {OtherTerm, _, _}} when OtherTerm >= Term -> ByKey;
            _ -> ByKey#{Name => {Term, Node, Index}} end end, #{},
        [{Name, Term, Node, Index} || {Node, Rows, _, _, _} <- FirstRound, {Name, leader, _, Term, Index, _} <- Rows]),

    SecondRound = Ask([Node || {Node, _, _, _, _} <- FirstRound], true, Leaders),
    %% The message counts by {Node, QueueName}, and each quorum replica's {IsVoter, Index} by {Group, Node}.
    Counts = maps:from_list([{{Node, Name}, Row} || {Node, _, _, Rows, _} <- SecondRound, {Name, Row} <- Rows]),
    Replicas = maps:from_list([{{Name, Node}, {Voter, Index}} || {Node, Rows, _, _, _} <- SecondRound,
        {Name, _, Voter, _, Index, _} <- Rows]),
    %% The same for streams: the writer of the latest epoch leads, and a process of an earlier epoch is no replica.
    Writing = lists:sort([{Name, Epoch, Node, Index, End} || {Node, _, Rows, _, _} <- FirstRound,
        {osiris_writer, Name, Epoch, Index, End} <- Rows]),
    Writers = maps:from_list([{Name, {Epoch, Node, Index}} || {Name, Epoch, Node, Index, _} <- Writing]),
    StreamReplicas = maps:from_list([{{Name, Node}, {Epoch > 0, Index}} || {Node, _, Rows, _, _} <- SecondRound,
        {_, Name, Epoch, Index, _} <- Rows, Epoch =:= 0 orelse Epoch >= element(1, maps:get(Name, Writers, {0}))]),
    %% The position that the replicas of each queue or stream have to reach.
    Goals = maps:from_list([{Name, Index} || {Name, {_, _, Index}} <- maps:to_list(Leaders)]
        ++ [{Name, End} || {Name, _, _, _, End} <- Writing]),

    %% The replicas that do not respond or have not reached their goal, each as [Node, Position, IsLive].
    Lagging = lists:foldl(fun({Name, Node, At, Live}, ByKey) ->
        case Live =:= false orelse (Live =:= true andalso At < maps:get(Name, Goals, At)) of
            true -> ByKey#{Name => [[Node, At, Live] | maps:get(Name, ByKey, [])]};
            false -> ByKey end end, #{},
        [{Name, Node, At, Live} || {Node, Rows, _, _, _} <- SecondRound, {Name, _, _, _, At, Live} <- Rows]
        ++ [{Name, Node, End, true}
            || {Node, _, Rows, _, _} <- SecondRound, {_, Name, Epoch, _, End} <- Rows, Epoch > 0]),

    StreamId = fun(Queue) -> case amqqueue:get_type_state(Queue) of
        #{name := Id} -> iolist_to_binary(Id); _ -> none end end,
    Behind = fun(Queue) ->
        maps:get(case amqqueue:get_pid(Queue) of {RaName, _} -> RaName; _ -> StreamId(Queue) end, Lagging, []) end,

    %% list/0 omits the stopped queues of nodes that are down. list_down/1 has them, but reads all queues per vhost.
    VHostNames = rabbit_vhost:list_names(),
    Records = case {IsFull, erlang:function_exported(rabbit_amqqueue, list_durable, 0)} of
        {false, _} -> lists:flatmap(fun rabbit_amqqueue:list_by_type/1, [rabbit_quorum_queue, rabbit_stream_queue]);
        {true, true} -> rabbit_amqqueue:list_durable() ++ rabbit_amqqueue:list();
        {true, false} -> rabbit_amqqueue:list() ++ lists:flatmap(fun rabbit_amqqueue:list_down/1, VHostNames) end,
    RecordsByName = maps:from_list(lists:zip(lists:map(fun amqqueue:get_name/1, Records), Records)),
    ExistingVHosts = maps:from_list([{VHost, true} || VHost <- VHostNames]),
    Queues = [Queue || Queue <- maps:values(RecordsByName), is_map_key(amqqueue:get_vhost(Queue), ExistingVHosts)],
    Members = ListNodes(list_members, all),
    Running = ListNodes(list_running, all_running),
    Nodes = fun(Queue) -> case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,
    %% These two return an integer from a queue's arguments or from its policy, or null.
    Argument = fun(Queue, Key) -> case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), Key) of
        {_, Value} when is_integer(Value) -> Value; _ -> null end end,
    Policy = fun(Queue, Key) -> case rabbit_policy:get(Key, Queue) of
        Value when is_integer(Value) -> Value; _ -> null end end,
    FirstOf = fun(Preferred, Fallback) -> case Preferred of null -> Fallback; _ -> Preferred end end,

    %% Returns a text from a queue's argument, or else from its policy, or null.
    TextSetting = fun(Queue, Key) ->
        case rabbit_misc:table_lookup(amqqueue:get_arguments(Queue), <<"x-", Key/binary>>) of
            {longstr, Value} -> Value;
            _ -> case rabbit_policy:get(Key, Queue) of Value when is_binary(Value) -> Value; _ -> null end end end,

    %% Find the queues that collect dead letters, and are no part of a delay or a retry loop. A delay queue has a
    %% dead-letter exchange, a message TTL or `x-expires`, and no consumer: expiry is how it delivers.
    Forwarding = [Queue || Queue <- Queues, TextSetting(Queue, <<"dead-letter-exchange">>) =/= null],
    Expiring = [amqqueue:get_name(Queue) || Queue <- Forwarding, {null, null, null} =/=
        {Argument(Queue, <<"x-message-ttl">>), Policy(Queue, <<"message-ttl">>), Argument(Queue, <<"x-expires">>)}],
    ConsumedQueues = erpc:multicall([Node || Expiring =/= [], {Node, _, _, _, _} <- SecondRound], ets, select,
        [consumer_created, [{'$1', [], [{element, 1, {element, 1, '$1'}}]}]], 2000),
    DelayQueues = maps:without([Name || {ok, Names} <- ConsumedQueues, Name <- Names],
        maps:from_list([{Name, true} || Name <- Expiring])),
    IsDelayQueue = fun(Queue) -> is_map_key(amqqueue:get_name(Queue), DelayQueues) end,

    BindingsOf = fun(Exchange) ->
        case catch rabbit_binding:list_for_source(Exchange) of
            Bindings when is_list(Bindings) -> Bindings; _ -> [] end end,

    %% Returns the destinations of these queues' dead letters.
    FedBy = fun(Senders) ->
        DeadLetter = lists:usort([{element(2, amqqueue:get_name(Queue)), TextSetting(Queue, <<"dead-letter-exchange">>),
            TextSetting(Queue, <<"dead-letter-routing-key">>)} || Queue <- Senders]),
        Exchanges = lists:usort([{VHost, Exchange} || {VHost, Exchange, _} <- DeadLetter]),
        [element(4, Binding) || {VHost, Exchange} <- Exchanges, Exchange =/= null, Exchange =/= <<>>,
            Binding <- BindingsOf(rabbit_misc:r(VHost, exchange, Exchange))]
        ++ [rabbit_misc:r(VHost, queue, Key) || {VHost, <<>>, Key} <- DeadLetter, Key =/= null] end,

    {Delaying, Working} = lists:partition(IsDelayQueue, Forwarding),
    ReceiveRejected = maps:from_list([{Name, true} || Name <- FedBy(Working)]),
    ReceiveRejectedLate = maps:from_list([{Name, true}
        || Name <- FedBy([Queue || Queue <- Delaying, is_map_key(amqqueue:get_name(Queue), ReceiveRejected)])]),
    CollectsDeadLetters = fun(Queue, Name) -> is_map_key(Name, ReceiveRejected) andalso not IsDelayQueue(Queue)
        orelse is_map_key(Name, ReceiveRejectedLate)
            andalso TextSetting(Queue, <<"dead-letter-exchange">>) =:= null end,

    %% Returns a queue's length limit if its overflow setting refuses publishers, and otherwise null.
    %% In a quorum queue the policy wins over the argument, and reject-publish-dlx acts as drop-head.
    Limit = fun(Queue) ->
        Overflow = TextSetting(Queue, <<"overflow">>),
        Refuses = case {amqqueue:get_type(Queue), rabbit_policy:get(<<"overflow">>, Queue)} of
            {rabbit_quorum_queue, undefined} -> Overflow =:= <<"reject-publish">>;
            {rabbit_quorum_queue, OfPolicy} -> OfPolicy =:= <<"reject-publish">>;
            _ -> lists:member(Overflow, [<<"reject-publish">>, <<"reject-publish-dlx">>]) end,
        case Refuses of
            true -> lists:min([Argument(Queue, <<"x-max-length">>), Policy(Queue, <<"max-length">>)]);
            false -> null end end,

    %% Returns [Ready, Bytes, Limit, CollectsDeadLetters] for a queue whose leader is on Node.
    Messages = fun(Queue, Node) ->
        Name = amqqueue:get_name(Queue),
        {Ready, _, _, Bytes} = maps:get({Node, Name}, Counts, {0, 0, 0, 0}),
        [Ready, Bytes, Limit(Queue), CollectsDeadLetters(Queue, Name)] end,

    %% Tells whether a classic queue has a synchronised mirror on a running node.
    HasMirrors = erlang:function_exported(amqqueue, get_sync_slave_pids, 1),
    IsMirrored = fun(Queue) -> case HasMirrors andalso (catch amqqueue:get_sync_slave_pids(Queue)) of
        Mirrors when is_list(Mirrors) -> lists:any(fun(Mirror) -> lists:member(node(Mirror), Running) end, Mirrors);
        _ -> false end end,

    %% The ids of a queue's replicas tell it from an earlier queue of the same name. They are used only if all nodes
    %% answer, since otherwise one queue could pass for two.
    Directories = erpc:multicall([Node || {Node, _, _, _, _} <- SecondRound], ra_directory, list_registered,
        [quorum_queues], 2000),
    Registered = try [maps:from_list(element(2, {ok, _} = Reply)) || Reply <- Directories] catch _:_ -> [] end,
    Ids = fun(Queue) -> case {amqqueue:get_pid(Queue), amqqueue:get_type_state(Queue)} of
        {{RaName, _}, _} -> [erlang:phash2(UId) || #{RaName := UId} <- Registered];
        {_, #{name := Id}} -> [erlang:phash2(Id)];
        _ -> [] end end,

    %% Returns a classic queue's arguments that may keep it from being converted. Its overflow may be a policy's.
    Features = fun(Queue) ->
        maps:from_list([{Key, Value} || amqqueue:get_type(Queue) =:= rabbit_classic_queue, {Key, Value} <- [
            {<<"x-max-priority">>, Argument(Queue, <<"x-max-priority">>)},
            {<<"x-expires">>, Argument(Queue, <<"x-expires">>)},
            {<<"x-overflow">>, TextSetting(Queue, <<"overflow">>)},
            {<<"x-internal-purpose">>, TextSetting(Queue, <<"internal-purpose">>)}], Value =/= null]) end,

    %% Returns a map of further fields, which is appended to the queue's row.
    NamedFields = fun(Queue, Node) ->
        {_, Unacknowledged, HeldBack, _} = maps:get({Node, amqqueue:get_name(Queue)}, Counts, {0, 0, 0, 0}),
        #{unacknowledged => Unacknowledged, held_back => HeldBack, features => Features(Queue),
          had_no_room => lists:keymember(<<"x-rmqcluster-no-room">>, 1, amqqueue:get_arguments(Queue)),
          auto_delete => amqqueue:is_auto_delete(Queue), mirrored => IsMirrored(Queue), ids => Ids(Queue)} end,

    OnPurpose = maps:from_list([{VHost, [Name || Name <- Names, is_binary(Name)]}
        || Mark <- [(fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(OnPurposeParameter)], is_list(Mark),
        {VHost, Names} <- Mark, is_binary(VHost), is_list(Names)]),

    Reconciles = application:get_env(rabbit, quorum_membership_reconciliation_enabled, false) =:= true,

    %% Returns [Leader, Members, Online, CaughtUp] for a quorum queue or a stream.
    ReplicaFacts = fun(Leading, ByKey, Name, Listed) ->
        {Leader, Reached} = case Leading of #{Name := {_, Node, Index}} -> {Node, Index}; _ -> {null, none} end,
        Online = [{Member, maps:get({Name, Member}, ByKey)} || Member <- Listed, maps:is_key({Name, Member}, ByKey)],
        [Leader, Listed, [Member || {Member, _} <- Online],
         [Member || {Member, {Voter, At}} <- Online, Voter, Reached =/= none, At >= Reached]] end,

    %% Returns a list with the queue's row, or [] for an unknown type. A row is [VHost, Name, Type, Durable, Leader,
    %% Members, Online, CaughtUp, Target, IsReconciled]. Target is the number of replicas that the queue asks for, or
    %% null. IsReconciled means that RabbitMQ itself maintains that number.
    Row = fun(Queue) ->
        {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
        Durable = amqqueue:is_durable(Queue),
        case amqqueue:get_type(Queue) of
            rabbit_quorum_queue ->
                OwnTarget = FirstOf(Argument(Queue, <<"x-quorum-target-group-size">>),
                    Policy(Queue, <<"target-group-size">>)),
                Initial = Argument(Queue, <<"x-quorum-initial-group-size">>),
                [[VHost, Name, quorum, Durable]
                    ++ ReplicaFacts(Leaders, Replicas, element(1, amqqueue:get_pid(Queue)), Nodes(Queue))
                    ++ case Reconciles andalso OwnTarget =/= null of
                        true -> [max(FirstOf(Initial, OwnTarget), OwnTarget), true];
                        false -> [FirstOf(Initial, OwnTarget), false] end];
            rabbit_stream_queue ->
                Initial = FirstOf(Policy(Queue, <<"initial-cluster-size">>),
                    Argument(Queue, <<"x-initial-cluster-size">>)),
                [[VHost, Name, stream, Durable] ++ ReplicaFacts(Writers, StreamReplicas, StreamId(Queue), Nodes(Queue))
                    ++ [Initial, false]];
            rabbit_classic_queue ->
                At = case amqqueue:get_pid(Queue) of Pid when is_pid(Pid) -> node(Pid); _ -> null end,
                [[VHost, Name, classic, Durable, At, [], [], [], null, false]];
            _ -> [] end end,

    %% The members that lack rmqcluster_queue_types, if a vhost needs it. One that does not answer is not among them.
    HasQuorumDefault = lists:any(fun(VHost) ->
        maps:get(default_queue_type, vhost:get_metadata(VHost), none) =:= <<"quorum">> end, rabbit_vhost:all()),
    Asked = [Node || HasQuorumDefault, {Node, _, _, _, _} <- SecondRound, lists:member(Node, Running)],
    Interceptors = erpc:multicall(Asked, rabbit_registry, lookup_module,
        [channel_interceptor, rmqcluster_queue_types], 2000),

    Provisioned = ReadProvisioned(),

    %% A running migration as [Source, VHosts, MessagesForwarded, Troubles, SecondsSinceLastNews], or null. Any
    %% policymaker can write these parameters, so the expressions also check their types.
    Migration = try
        Get = fun proplists:get_value/2,
        [_ | _] = Journal = (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(MigrationParameter),
        Report = lists:append([Stored || [_ | _] = Stored <- [(fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(ReportParameter)],
            Get(<<"user">>, Stored) =:= Get(<<"user">>, Journal)]),
        [<<(Get(<<"source">>, Journal))/binary>>, [<<SourceVHost/binary>> || SourceVHost <- Get(<<"names">>, Journal)],
         proplists:get_value(<<"total">>, Report, 0) + 0,
         [<<Trouble/binary>> || Trouble <- proplists:get_value(<<"troubles">>, Report, [])],
         os:system_time(second) - max(Get(<<"at">>, Journal), proplists:get_value(<<"at">>, Report, 0))]
        catch _:_ -> null end,

    #{members => Members, running => Running, provisioned => Provisioned,
        version => list_to_binary(rabbit_misc:version()),
        drained => [Member || Member <- Running, rabbit_maintenance:is_being_drained_local_read(Member)],
        backup => case catch iolist_to_binary(rabbit_json:encode(
            (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(rmqcluster_backup))) of
            Backup when is_binary(Backup), byte_size(Backup) < 16384 -> Backup; _ -> <<>> end,
        points => case catch (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(rmqcluster_points) of
            Points when is_binary(Points), byte_size(Points) < 16384 -> Points; _ -> <<>> end,
        without_type_choice => [Node || {Node, {ok, {error, not_found}}} <- lists:zip(Asked, Interceptors)],
        on_purpose => OnPurpose, migration => Migration,
        plugins => ReadPlugins([Node || {Node, _, _, _, _} <- SecondRound]),
        parts => ReadParts([Node || {Node, _, _, _, _} <- SecondRound],
            lists:usort([{amqqueue:get_pid(Queue), amqqueue:get_name(Queue),
            Nodes(Queue)} || Queue <- Queues, amqqueue:get_type(Queue) =:= rabbit_quorum_queue])),
        stranded => ReadStranded(Members -- Running),
        room => [[Node | Gauge] || {Node, _, _, _, Room} <- SecondRound, Gauge <- Room],
        queues => [Fields ++ Messages(Queue, lists:nth(5, Fields))
            ++ [Behind(Queue), NamedFields(Queue, lists:nth(5, Fields))]
            || Queue <- Queues, amqqueue:get_exclusive_owner(Queue) =:= none, Fields <- Row(Queue)]}
end.
