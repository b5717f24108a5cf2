%% All queues with their replicas, leaders and messages. broker/replicas/inspection.py explains how they are measured.
%% RoundSource calls inspect_node.erl.
fun(OnNodes, RoundSource, ReadParts, ReadPlugins, ReadProvisioned, ReadStranded,
    OnPurposeParameter, MigrationParameter, ReportParameter) ->
    _ = [code:ensure_loaded(M) || M <- [rabbit_nodes, rabbit_amqqueue, rabbit_policy]],
    Either = fun(New, Old) -> case erlang:function_exported(rabbit_nodes, New, 0) of
        true -> rabbit_nodes:New(); false -> rabbit_nodes:Old() end end,

    Ask = fun(Nodes, Probe, Leading) ->
        [{Node, Replicas, Streams, Held, Room}
            || {Node, {Replicas, Streams, Held, Room}} <- OnNodes(Nodes, RoundSource, [Leading, Probe], 10000)] end,

    %% A follower has caught up if in the second round it has what its leader had in the first.
    First = Ask(Either(list_running, all_running), false, #{}),

    Leaders = lists:foldl(fun({Name, Term, Node, Index}, Known) ->
        case Known of
            #{Name := {Other, _, _}} when Other >= Term -> Known;
            _ -> Known#{Name => {Term, Node, Index}} end end, #{},
        [{Name, Term, Node, Index} || {Node, Rows, _, _, _} <- First, {Name, leader, _, Term, Index, _} <- Rows]),

    Second = Ask([Node || {Node, _, _, _, _} <- First], true, Leaders),
    Held = maps:from_list([{{Node, Name}, Row} || {Node, _, _, Rows, _} <- Second, {Name, Row} <- Rows]),
    Replicas = maps:from_list([{{Name, Node}, {Voter, Index}} || {Node, Rows, _, _, _} <- Second,
        {Name, _, Voter, _, Index, _} <- Rows]),
    Writing = lists:sort([{Name, Epoch, Node, Index, End} || {Node, _, Rows, _, _} <- First,
        {osiris_writer, Name, Epoch, Index, End} <- Rows]),
    Writers = maps:from_list([{Name, {Epoch, Node, Index}} || {Name, Epoch, Node, Index, _} <- Writing]),
    Copies = maps:from_list([{{Name, Node}, {Epoch > 0, Index}} || {Node, _, Rows, _, _} <- Second,
        {_, Name, Epoch, Index, _} <- Rows, Epoch =:= 0 orelse Epoch >= element(1, maps:get(Name, Writers, {0}))]),
    Goals = maps:from_list([{Name, Index} || {Name, {_, _, Index}} <- maps:to_list(Leaders)]
        ++ [{Name, End} || {Name, _, _, _, End} <- Writing]),

    Lagging = lists:foldl(fun({Name, Node, At, Live}, Known) ->
        case Live =:= false orelse (Live =:= true andalso At < maps:get(Name, Goals, At)) of
            true -> Known#{Name => [[Node, At, Live] | maps:get(Name, Known, [])]};
            false -> Known end end, #{},
        [{Name, Node, At, Live} || {Node, Rows, _, _, _} <- Second, {Name, _, _, _, At, Live} <- Rows]
        ++ [{Name, Node, End, true} || {Node, _, Rows, _, _} <- Second, {_, Name, Epoch, _, End} <- Rows, Epoch > 0]),

    StreamId = fun(Q) -> case amqqueue:get_type_state(Q) of #{name := Id} -> iolist_to_binary(Id); _ -> none end end,
    Behind = fun(Q) -> maps:get(case amqqueue:get_pid(Q) of {Ra, _} -> Ra; _ -> StreamId(Q) end, Lagging, []) end,
    Queues = lists:append([rabbit_amqqueue:list(VHost) ++ rabbit_amqqueue:list_down(VHost)
        || VHost <- rabbit_vhost:list_names()]),
    Members = Either(list_members, all),
    Running = Either(list_running, all_running),
    Nodes = fun(Q) -> case maps:get(nodes, amqqueue:get_type_state(Q), []) of
        Map when is_map(Map) -> maps:keys(Map); List -> List end end,
    Argument = fun(Q, Key) -> case rabbit_misc:table_lookup(amqqueue:get_arguments(Q), Key) of
        {_, Value} when is_integer(Value) -> Value; _ -> null end end,
    Policy = fun(Q, Key) -> case rabbit_policy:get(Key, Q) of
        Value when is_integer(Value) -> Value; _ -> null end end,
    FirstOf = fun(Given, Else) -> case Given of null -> Else; _ -> Given end end,

    Text = fun(Q, Key) -> case rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-", Key/binary>>) of
        {longstr, Value} -> Value;
        _ -> case rabbit_policy:get(Key, Q) of Value when is_binary(Value) -> Value; _ -> null end end end,

    %% Which queues collect dead letters, and are no part of a delay or a retry loop.
    Delays = fun(Q) -> Text(Q, <<"dead-letter-exchange">>) =/= null
        andalso FirstOf(Argument(Q, <<"x-message-ttl">>), Policy(Q, <<"message-ttl">>)) =/= null end,

    Bound = fun(Exchange) ->
        case catch rabbit_binding:list_for_source(Exchange) of B when is_list(B) -> B; _ -> [] end end,

    FedBy = fun(Senders) ->
        DeadLetter = lists:usort([{element(2, amqqueue:get_name(Q)), Text(Q, <<"dead-letter-exchange">>),
            Text(Q, <<"dead-letter-routing-key">>)} || Q <- Senders]),
        Exchanges = lists:usort([{VHost, Exchange} || {VHost, Exchange, _} <- DeadLetter]),
        [element(4, Binding) || {VHost, Exchange} <- Exchanges, Exchange =/= null, Exchange =/= <<>>,
            Binding <- Bound(rabbit_misc:r(VHost, exchange, Exchange))]
        ++ [rabbit_misc:r(VHost, queue, Key) || {VHost, <<>>, Key} <- DeadLetter, Key =/= null] end,

    {Delaying, Working} = lists:partition(Delays, Queues),
    {Expired, Rejected} = {FedBy(Delaying), FedBy(Working)},
    IsGrave = fun(Q, Name) -> lists:member(Name, Rejected) andalso not Delays(Q)
        orelse lists:member(Name, Expired) andalso Text(Q, <<"dead-letter-exchange">>) =:= null end,

    Limit = fun(Q) -> case Text(Q, <<"overflow">>) of
        <<"reject-publish", _/binary>> -> lists:min([Argument(Q, <<"x-max-length">>), Policy(Q, <<"max-length">>)]);
        _ -> null end end,

    Messages = fun(Q, Node) ->
        Name = amqqueue:get_name(Q),
        {Ready, _, Bytes} = maps:get({Node, Name}, Held, {0, 0, 0}),
        [Ready, Bytes, Limit(Q), IsGrave(Q, Name)] end,

    IsMirrored = fun(Q) -> case catch amqqueue:get_sync_slave_pids(Q) of
        Mirrors when is_list(Mirrors) -> lists:any(fun(Mirror) -> lists:member(node(Mirror), Running) end, Mirrors);
        _ -> false end end,

    %% With only some nodes' answers, one queue could pass for two.
    Directories = erpc:multicall([Node || {Node, _, _, _, _} <- Second], ra_directory, list_registered,
        [quorum_queues], 2000),
    Registered = try [maps:from_list(element(2, {ok, _} = Reply)) || Reply <- Directories] catch _:_ -> [] end,
    Ids = fun(Q) -> case {amqqueue:get_pid(Q), amqqueue:get_type_state(Q)} of
        {{Ra, _}, _} -> [erlang:phash2(UId) || #{Ra := UId} <- Registered];
        {_, #{name := Id}} -> [erlang:phash2(Id)];
        _ -> [] end end,

    ByName = fun(Q, Node) -> #{unacknowledged => element(2, maps:get({Node, amqqueue:get_name(Q)}, Held, {0, 0, 0})),
        auto_delete => amqqueue:is_auto_delete(Q), mirrored => IsMirrored(Q), ids => Ids(Q)} end,

    OnPurpose = maps:from_list([{VHost, [Name || Name <- Names, is_binary(Name)]}
        || Mark <- [rabbit_runtime_parameters:value_global(OnPurposeParameter)], is_list(Mark),
        {VHost, Names} <- Mark, is_binary(VHost), is_list(Names)]),

    Reconciles = application:get_env(rabbit, quorum_membership_reconciliation_enabled, false) =:= true,

    %% [Leader, the members, those that are online, those that have caught up]
    Facts = fun(Leading, Known, Name, Listed) ->
        {Leader, Reached} = case Leading of #{Name := {_, Node, Index}} -> {Node, Index}; _ -> {null, none} end,
        Online = [{N, maps:get({Name, N}, Known)} || N <- Listed, maps:is_key({Name, N}, Known)],
        [Leader, Listed, [N || {N, _} <- Online],
         [N || {N, {Voter, At}} <- Online, Voter, Reached =/= none, At >= Reached]] end,

    Row = fun(Q) ->
        {resource, VHost, queue, Name} = amqqueue:get_name(Q),
        Durable = amqqueue:is_durable(Q),
        case amqqueue:get_type(Q) of
            rabbit_quorum_queue ->
                Own = FirstOf(Argument(Q, <<"x-quorum-target-group-size">>), Policy(Q, <<"target-group-size">>)),
                Initial = Argument(Q, <<"x-quorum-initial-group-size">>),
                [[VHost, Name, quorum, Durable] ++ Facts(Leaders, Replicas, element(1, amqqueue:get_pid(Q)), Nodes(Q))
                    ++ case Reconciles andalso Own =/= null of
                        true -> [max(FirstOf(Initial, Own), Own), true]; false -> [FirstOf(Initial, Own), false] end];
            rabbit_stream_queue ->
                Initial = FirstOf(Policy(Q, <<"initial-cluster-size">>), Argument(Q, <<"x-initial-cluster-size">>)),
                [[VHost, Name, stream, Durable] ++ Facts(Writers, Copies, StreamId(Q), Nodes(Q))
                    ++ [Initial, false]];
            rabbit_classic_queue ->
                At = case amqqueue:get_pid(Q) of Pid when is_pid(Pid) -> node(Pid); _ -> null end,
                [[VHost, Name, classic, Durable, At, [], [], [], null, false]];
            _ -> [] end end,

    Provisioned = ReadProvisioned(),

    Migration = try
        Get = fun proplists:get_value/2,
        [_ | _] = Journal = rabbit_runtime_parameters:value_global(MigrationParameter),
        Report = lists:append([R || [_ | _] = R <- [rabbit_runtime_parameters:value_global(ReportParameter)],
            Get(<<"user">>, R) =:= Get(<<"user">>, Journal)]),
        [<<(Get(<<"source">>, Journal))/binary>>, [<<V/binary>> || V <- Get(<<"names">>, Journal)],
         proplists:get_value(<<"total">>, Report, 0) + 0,
         [<<T/binary>> || T <- proplists:get_value(<<"troubles">>, Report, [])],
         os:system_time(second) - max(Get(<<"at">>, Journal), proplists:get_value(<<"at">>, Report, 0))]
        catch _:_ -> null end,

    #{members => Members, running => Running, provisioned => Provisioned,
        drained => [N || N <- Running, rabbit_maintenance:is_being_drained_local_read(N)],
        backup_at => case catch proplists:get_value(<<"at">>,
            rabbit_runtime_parameters:value_global(rmqcluster_backup)) of
            BackupAt when is_integer(BackupAt), BackupAt >= 0, BackupAt < 1.0e11 -> BackupAt; _ -> null end,
        on_purpose => OnPurpose, migration => Migration, plugins => ReadPlugins([Node || {Node, _, _, _, _} <- Second]),
        parts => ReadParts([Node || {Node, _, _, _, _} <- Second],
            lists:usort([{amqqueue:get_pid(Q), amqqueue:get_name(Q),
            Nodes(Q)} || Q <- Queues, amqqueue:get_type(Q) =:= rabbit_quorum_queue])),
        stranded => ReadStranded(Members -- Running),
        room => [[Node | One] || {Node, _, _, _, Room} <- Second, One <- Room],
        queues => [Found ++ Messages(Q, lists:nth(5, Found)) ++ [Behind(Q), ByName(Q, lists:nth(5, Found))]
            || Q <- Queues, amqqueue:get_exclusive_owner(Q) =:= none, Found <- Row(Q)]}
end.
