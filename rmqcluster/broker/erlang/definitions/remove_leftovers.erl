%% Deletes accounts, permissions and queues, given as [Kind, VHost, Name], and returns the items that remain.
%% The deleted items are also removed from the record of what provisioning has created.
%% A queue remains if it holds messages or is in use. A stream always remains: RabbitMQ would delete it even if asked to
%% delete only an empty one, and its count of messages lags.
fun(Items) ->
    _ = code:ensure_loaded(rabbit_fifo),
    ActingUser = <<"rmqcluster">>,

    Remove = fun
        ([<<"account">>, _, Name]) -> rabbit_auth_backend_internal:delete_user(Name, ActingUser);
        ([<<"permission">>, VHost, Name]) ->
            rabbit_auth_backend_internal:clear_permissions(Name, VHost, ActingUser);
        ([<<"queue">>, VHost, Name]) ->
            {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
            true = amqqueue:get_type(Q) =/= rabbit_stream_queue,
            IsQuorum = amqqueue:get_type(Q) =:= rabbit_quorum_queue,
            %% A quorum queue without a leader reports itself empty, so ask a majority of its replicas. For a classic
            %% queue, `delete` itself checks that it is empty and unused.
            _ = [begin
                true = erlang:function_exported(rabbit_fifo, query_messages_total, 1),
                {ok, 0, _} = ra:consistent_query(amqqueue:get_pid(Q), {rabbit_fifo, query_messages_total, []}, 5000),
                {ok, 0, 0} = rabbit_amqqueue:stat(Q) end || IsQuorum],
            {ok, _} = rabbit_amqqueue:delete(Q, not IsQuorum, not IsQuorum, ActingUser) end,

    Kept = [Item || Item <- Items, try _ = Remove(Item), false catch _:_ -> true end],
    Record = rabbit_runtime_parameters:value_global(rmqcluster),
    Made = proplists:get_value(<<"made">>, Record, []) -- (Items -- Kept),
    _ = rabbit_runtime_parameters:set_global(rmqcluster,
        lists:keystore(<<"made">>, 1, Record, {<<"made">>, Made}), ActingUser),
    Kept
end.
