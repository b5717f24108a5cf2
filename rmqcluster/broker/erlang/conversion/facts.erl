%% Collects the facts that planning a conversion needs. It changes nothing; operate/conversion/facts.py parses them.
%% Only lists the vhosts to describe, or is null for all. MarkName and AllowUnknownDisk are the names of two global
%% parameters: the one that marks queues as classic on purpose, and the one that accepts unmeasured disks.
%% A fact that cannot be read is null.
fun(Only, MarkName, AllowUnknownDisk) ->
    Try = fun(Ask) -> try Ask() catch _:_ -> null end end,
    Call = fun(Node, M, F, A) -> erpc:call(Node, M, F, A, 5000) end,
    Get = fun proplists:get_value/2,
    Name = fun(Q) -> element(4, amqqueue:get_name(Q)) end,
    Running = rabbit_nodes:list_running(),
    Channels = Try(fun() ->
        sets:from_list(lists:append([Call(N, rabbit_channel, list_local, []) || N <- Running])) end),

    %% Tells whether this consumer's process is a channel with global QoS.
    IsGlobal = fun(Pid) -> sets:is_element(Pid, Channels) andalso
        try Call(node(Pid), rabbit_channel, info, [Pid, [global_prefetch_count]]) of [{_, Count}] -> Count > 0
        catch exit:{exception, {Reason, _}} when Reason =:= noproc; Reason =:= normal -> false end end,

    %% Asks a queue for its backlog and, if it is classic, about its consumers.
    Live = fun(rabbit_classic_queue, Pid) ->
            {ok, Info} = gen_server2:call(Pid, {info, [messages, message_bytes, exclusive_consumer_tag]}, 5000),
            Consumers = gen_server2:call(Pid, consumers, 5000),
            #{messages => Get(messages, Info), bytes => Get(message_bytes, Info),
              exclusive_consumer => is_binary(Get(exclusive_consumer_tag, Info)),
              cancels_on_failover => lists:any(
                  fun(Consumer) -> lists:keymember(<<"x-cancel-on-ha-failover">>, 1, element(7, Consumer)) end,
                  Consumers),
              global_qos => lists:any(IsGlobal, lists:usort([element(1, Consumer) || Consumer <- Consumers]))};
        (rabbit_quorum_queue, Leader) ->
            {ok, #{machine := #{num_messages := Count, enqueue_message_bytes := Ready,
                checkout_message_bytes := Unacked}}, _} = ra:member_overview(Leader, 5000),
            #{messages => Count, bytes => Ready + Unacked} end,

    Types = #{rabbit_classic_queue => classic, rabbit_quorum_queue => quorum, rabbit_stream_queue => stream},
    Type = fun(Q) -> maps:get(amqqueue:get_type(Q), Types, amqqueue:get_type(Q)) end,
    EnabledOn = fun(N) ->
        Call(N, rabbit_plugins, read_enabled, [Call(N, rabbit_plugins, enabled_plugins_file, [])]) end,
    Plugins = Try(fun() -> lists:usort(lists:flatmap(EnabledOn, Running)) end),
    Queues = maps:from_list([{amqqueue:get_name(Q), Q}
        || Q <- rabbit_db_queue:get_all_durable() ++ rabbit_amqqueue:list()]),
    %% Returns the name that the queue would have in Raft. Queues of different vhosts may get the same one.
    RaName = fun(Q) -> case amqqueue:get_vhost(Q) of <<"/">> -> [<<"%2F_">>, Name(Q)]; V -> [V, "_", Name(Q)] end end,
    ByRaName = maps:groups_from_list(fun(Q) -> iolist_to_binary(RaName(Q)) end,
        [Q || Q <- maps:values(Queues), lists:member(Type(Q), [classic, quorum]), iolist_size(RaName(Q)) =< 255]),

    %% Returns a queue's row. It has arguments and counts only if the queue answers and JSON can hold the arguments.
    Queue = fun(Q) ->
        Row = #{name => Name(Q), durable => amqqueue:is_durable(Q), auto_delete => amqqueue:is_auto_delete(Q),
            exclusive => amqqueue:get_exclusive_owner(Q) =/= none, type => Type(Q),
            policy => rabbit_policy:name(Q), operator_policy => rabbit_policy:name_op(Q),
            is_shard => string:prefix(Name(Q), "sharding: ") =/= nomatch
                andalso (Plugins =:= null orelse lists:member(rabbitmq_sharding, Plugins)),
            namesakes => [#{vhost => amqqueue:get_vhost(Other), name => Name(Other), type => Type(Other)}
                || Other <- maps:get(iolist_to_binary(RaName(Q)), ByRaName, []), Other =/= Q]},
        case Try(fun() -> Arguments = rabbit_misc:amqp_table(amqqueue:get_arguments(Q)), rabbit_json:encode(Arguments),
                (Live(amqqueue:get_type(Q), amqqueue:get_pid(Q)))#{arguments => Arguments} end) of
            null -> Row; LiveFacts -> maps:merge(Row, LiveFacts) end end,

    %% Returns a policy's row, with those of the queues' names that its pattern matches.
    Policy = fun(P, Names) -> {ok, Pattern} = re:compile(Get(pattern, P)),
        (maps:with([name, pattern, 'apply-to', priority], maps:from_list(P)))#{
            definition => rabbit_data_coercion:to_map(Get(definition, P)),
            names => [N || N <- Names, re:run(N, Pattern, [{capture, none}]) =:= match]} end,

    Exchanges = maps:from_list([{element(2, X), X} || X <- rabbit_exchange:list()]),

    %% Returns a name as it is if it is valid UTF-8, and otherwise in base64.
    Text = fun(Bytes) when is_binary(Bytes) ->
            case unicode:characters_to_binary(Bytes) of Bytes -> Bytes; _ -> base64:encode(Bytes) end;
        (_) -> null end,

    Exchange = fun(X) -> #{name => Text(element(4, element(2, X))), type => element(3, X),
        arguments => rabbit_misc:amqp_table([Field || {<<"x-delayed-type">>, longstr, _} = Field <- element(7, X)]),
        alternate => Text(rabbit_policy:get_arg(<<"alternate-exchange">>, <<"alternate-exchange">>, X))} end,

    Binding = fun({binding, Source, Key, {resource, _, Kind, To}, _} = Record) ->
        #{source => Text(element(4, Source)), destination => Text(To), destination_type => Kind,
            key => base64:encode(Key),
            is_valid => Try(fun() ->
                rabbit_exchange:validate_binding(maps:get(Source, Exchanges), Record) =:= ok end)} end,

    %% Groups the rows once, and returns a fun that looks up those of one vhost.
    ByVHost = fun(VHostOf, Rows) ->
        Groups = maps:groups_from_list(VHostOf, Rows), fun(V) -> maps:get(V, Groups, []) end end,
    [PoliciesOf, OperatorPoliciesOf, ParametersOf] = [ByVHost(fun(P) -> Get(vhost, P) end, [P || P <- Rows, is_list(P)])
        || Rows <- [rabbit_policy:list(), rabbit_policy:list_op(), rabbit_runtime_parameters:list()]],
    [ExchangesOf, BindingsOf] = [ByVHost(fun(Row) -> element(2, element(2, Row)) end, Rows)
        || Rows <- [maps:values(Exchanges), rabbit_binding:list_explicit()]],
    QueuesOf = ByVHost(fun amqqueue:get_vhost/1, [Q || {_, Q} <- lists:sort(maps:to_list(Queues))]),
    Limit = fun(Value) when is_integer(Value), Value >= 0 -> Value; (_) -> null end,

    VHost = fun(V) ->
        Names = lists:map(Name, QueuesOf(V)),
        #{name => V, queues => lists:map(Queue, QueuesOf(V)),
          default => maps:get(default_queue_type, vhost:get_metadata(rabbit_vhost:lookup(V)), undefined),
          policies => [Policy(P, Names) || P <- PoliciesOf(V)],
          operator_policies => [Policy(P, Names) || P <- OperatorPoliciesOf(V)],
          exchanges => lists:map(Exchange, ExchangesOf(V)), bindings => lists:map(Binding, BindingsOf(V)),
          queue_limit => lists:min([null | [Limit(Get(<<"max-queues">>,
              rabbit_data_coercion:to_proplist(Get(value, P))))
              || P <- ParametersOf(V), Get(component, P) =:= <<"vhost-limits">>]]),
          links => [[Get(component, P), Get(name, P)] || P <- ParametersOf(V),
              lists:member(Get(component, P), [<<"shovel">>, <<"federation-upstream">>])]} end,

    %% Returns the row of the member N: its version, its room before the alarms, and its settings.
    Member = fun(N) -> Ask = fun(M, F, A) -> Try(fun() -> true = lists:member(N, Running), Call(N, M, F, A) end) end,
        Disk = fun(F) -> Ask(rabbit_disk_monitor, F, []) end,
        Setting = fun(Key) -> Ask(application, get_env, [rabbit, Key, null]) end,
        #{name => N, version => Try(fun() -> list_to_binary(Ask(rabbit_misc, version, [])) end),
          disk => Try(fun() -> Disk(get_disk_free) - Disk(get_disk_free_limit) end),
          memory => Try(fun() ->
              {Used, AlarmAt} = Ask(vm_memory_monitor, get_memory_use, [bytes]), [AlarmAt - Used, AlarmAt] end),
          drained => rabbit_maintenance:is_being_drained_local_read(N),
              queue_limit => Limit(Setting(cluster_queue_limit)),
          chooses_types => Ask(rabbit_registry, lookup_module, [channel_interceptor, rmqcluster_queue_types])
              =:= {ok, rmqcluster_queue_types},
          strict => Setting(quorum_relaxed_checks_on_redeclaration) =:= false} end,

    VHosts = rabbit_vhost:list_names(),

    #{
        members => [Member(N) || N <- lists:sort(rabbit_nodes:list_members())],
        vhosts => lists:map(VHost, case Only of null -> lists:sort(VHosts);
            _ -> ordsets:intersection(lists:usort(Only), lists:sort(VHosts)) end),
        alarms => [[Resource, N] || {{resource_limit, Resource, N}, _} <- rabbit_alarm:get_alarms()],
        default => application:get_env(rabbit, default_queue_type, classic),
        queue_count => map_size(Queues), plugins => Plugins, khepri => Try(fun rabbit_khepri:is_enabled/0),
        allows_unknown_disk => (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(binary_to_atom(AllowUnknownDisk)) =:= true,
        mark => (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(binary_to_atom(MarkName))}
end.
