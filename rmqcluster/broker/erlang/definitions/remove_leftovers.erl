%% Removes things, and answers with those that stay: queues that hold messages or are in use, and streams.
%% RabbitMQ deletes a stream even if it is asked to delete only an empty one, and its count of messages lags.
%% A quorum queue without a leader reports itself empty, so its majority is asked; `delete` itself checks a classic one.
fun(Things) ->
    _ = code:ensure_loaded(rabbit_fifo),
    By = <<"rmqcluster">>,

    Remove = fun
        ([<<"account">>, _, Name]) -> rabbit_auth_backend_internal:delete_user(Name, By);
        ([<<"permission">>, VHost, Name]) -> rabbit_auth_backend_internal:clear_permissions(Name, VHost, By);
        ([<<"queue">>, VHost, Name]) ->
            {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
            true = amqqueue:get_type(Q) =/= rabbit_stream_queue,
            IsQuorum = amqqueue:get_type(Q) =:= rabbit_quorum_queue,
            _ = [begin
                true = erlang:function_exported(rabbit_fifo, query_messages_total, 1),
                {ok, 0, _} = ra:consistent_query(amqqueue:get_pid(Q), {rabbit_fifo, query_messages_total, []}, 5000),
                {ok, 0, 0} = rabbit_amqqueue:stat(Q) end || IsQuorum],
            {ok, _} = rabbit_amqqueue:delete(Q, not IsQuorum, not IsQuorum, By) end,

    Kept = [One || One <- Things, try _ = Remove(One), false catch _:_ -> true end],
    Record = rabbit_runtime_parameters:value_global(rmqcluster),
    Made = proplists:get_value(<<"made">>, Record, []) -- (Things -- Kept),
    _ = rabbit_runtime_parameters:set_global(rmqcluster, lists:keystore(<<"made">>, 1, Record, {<<"made">>, Made}), By),
    Kept
end.
