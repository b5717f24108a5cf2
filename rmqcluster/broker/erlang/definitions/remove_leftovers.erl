%% Deletes accounts, permissions, queues and vhosts, given as [Kind, VHost, Name], and returns the items that remain.
%% The deleted items are also removed from the record of what provisioning has created.
%% A queue remains if it holds messages or is in use. A stream always remains: RabbitMQ would delete it even if asked to
%% delete only an empty one, and its count of messages lags. A vhost remains if one of its queues would, or if it has a
%% connection.
fun(Items) ->
    _ = code:ensure_loaded(rabbit_fifo),
    ActingUser = <<"rmqcluster">>,

    %% Fails unless the queue is known to be empty and to have no consumers. Returns its type.
    AssertIdle = fun(Q) ->
        Type = amqqueue:get_type(Q),
        true = Type =/= rabbit_stream_queue,
        %% A quorum queue without a leader reports itself empty, so ask a majority of its replicas.
        _ = [begin
            true = erlang:function_exported(rabbit_fifo, query_messages_total, 1),
            {ok, 0, _} = ra:consistent_query(amqqueue:get_pid(Q), {rabbit_fifo, query_messages_total, []}, 5000)
            end || Type =:= rabbit_quorum_queue],
        {ok, 0, 0} = rabbit_amqqueue:stat(Q),
        Type end,

    %% RabbitMQ lists an AMQP connection that it has closed until the client replies, or for 30 s.
    IsClosed = fun(Tracked) -> {element(7, Tracked), element(8, Tracked)} =:= {{0, 9, 1}, network}
        andalso (catch rabbit_reader:info(element(6, Tracked), [state])) =:= [{state, closed}] end,

    Remove = fun
        ([<<"account">>, _, Name]) -> rabbit_auth_backend_internal:delete_user(Name, ActingUser);
        ([<<"permission">>, VHost, Name]) ->
            rabbit_auth_backend_internal:clear_permissions(Name, VHost, ActingUser);
        ([<<"queue">>, VHost, Name]) ->
            {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
            IsClassic = AssertIdle(Q) =/= rabbit_quorum_queue,
            %% For a classic queue, `delete` itself checks again that it is empty and unused.
            {ok, _} = rabbit_amqqueue:delete(Q, IsClassic, IsClassic, ActingUser);
        ([<<"vhost">>, _, Name]) ->
            %% The connections of an account that was just deleted take a moment to close.
            true = lists:any(
                fun(Pause) -> timer:sleep(Pause), lists:all(IsClosed, rabbit_connection_tracking:list(Name)) end,
                [0, 500, 1500, 3000]),
            [] = rabbit_amqqueue:list_down(Name),
            lists:foreach(AssertIdle, rabbit_amqqueue:list(Name)),
            ok = rabbit_vhost:delete(Name, ActingUser) end,

    Kept = [Item || Item <- Items, try _ = Remove(Item), false catch _:_ -> true end],
    Record = (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(rmqcluster),
    Made = proplists:get_value(<<"made">>, Record, []) -- (Items -- Kept),
    _ = rabbit_runtime_parameters:set_global(rmqcluster,
        lists:keystore(<<"made">>, 1, Record, {<<"made">>, Made}), ActingUser),
    Kept
end.
