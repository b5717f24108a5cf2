%% Returns the broker's definitions and its version, as JSON in base64. Bindings comes from bindings.erl.
%% RabbitMQ's own export would not do. It leaves out some exchanges, some global parameters and the queues that are
%% down, and before 4.0 it fails on a parameter that is a list.
fun(Bindings) ->
    true = is_pid(whereis(rabbit)),
    Types = #{rabbit_classic_queue => classic, rabbit_quorum_queue => quorum, rabbit_stream_queue => stream},
    Up = rabbit_amqqueue:list(),
    IsUp = maps:from_list([{amqqueue:get_name(Q), true} || Q <- Up]),

    %% `list_down` scans all queues once for each vhost, so it is used only where `list_durable` is missing.
    Down = case erlang:function_exported(rabbit_amqqueue, list_durable, 0) of
        true -> [Q || Q <- rabbit_amqqueue:list_durable(), not is_map_key(amqqueue:get_name(Q), IsUp)];
        false -> lists:flatmap(fun rabbit_amqqueue:list_down/1, rabbit_vhost:list_names()) end,

    %% Returns the rows of these queues, except for the exclusive ones.
    Queues = fun(Listed, IsDown) -> [#{vhost => amqqueue:get_vhost(Q), name => element(4, amqqueue:get_name(Q)),
            down => IsDown,
            type => maps:get(amqqueue:get_type(Q), Types, other), durable => amqqueue:is_durable(Q),
            auto_delete => amqqueue:is_auto_delete(Q), arguments => rabbit_misc:amqp_table(amqqueue:get_arguments(Q))}
        || Q <- Listed, amqqueue:get_exclusive_owner(Q) =:= none] end,

    Export = [{queues, Queues(Up, false) ++ Queues(Down, true)},
        {exchanges, [#{vhost => VHost, name => Name, type => element(3, X), durable => element(4, X),
            auto_delete => element(5, X), internal => element(6, X), arguments => rabbit_misc:amqp_table(element(7, X))}
            || X <- rabbit_exchange:list(), {resource, VHost, exchange, Name} <- [element(2, X)]]},
        {parameters, [maps:from_list(Row) || Row <- rabbit_runtime_parameters:list(), is_list(Row)]},
        {global_parameters, [maps:from_list(Row) || Row <- rabbit_runtime_parameters:list_global()]},
        {users, rabbit_definitions:list_users()}, {vhosts, rabbit_definitions:list_vhosts()},
        {permissions, rabbit_definitions:list_permissions()}, {policies, rabbit_definitions:list_policies()},
        {topic_permissions, rabbit_definitions:list_topic_permissions()}, {bindings, Bindings()}],

    %% Encodes the rows one by one, and skips those that JSON cannot hold. Clients may choose such names and arguments,
    %% but no definitions file can have them.
    Encoded = fun(Rows) -> lists:join(",",
        [Text || Row <- Rows, Text <- [catch iolist_to_binary(rabbit_json:encode(Row))], is_binary(Text)]) end,
    {ok, Version} = application:get_key(rabbit, vsn),

    base64:encode(iolist_to_binary(["{",
        [[rabbit_json:encode(Name), ":[", Encoded(Rows), "],"] || {Name, Rows} <- Export],
        rabbit_json:encode(version), ":", rabbit_json:encode(list_to_binary(Version)), "}"]))
end.
