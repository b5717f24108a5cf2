%% Returns [VHost, Name, ReadyMessages, TheirBytes, Consumers] for each [VHost, Name] in Queues.
%% The queues are asked directly, because the statistics lag. A queue that does not answer is left out. So is a quorum
%% queue without a leader, which would report itself empty.
fun(Queues) ->
    Backlog = fun(VHost, Name) ->
        {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        %% For a quorum queue, this fails unless it has a leader.
        _ = [{ok, _, _} = ra:members(amqqueue:get_pid(Q), 2000) || amqqueue:get_type(Q) =:= rabbit_quorum_queue],
        {ok, Messages, Consumers} = rabbit_amqqueue:stat(Q),
        Bytes = case catch rabbit_amqqueue:info(Q, [message_bytes_ready]) of [{_, Size}] when is_integer(Size) ->
            Size; _ -> 0 end,
        [VHost, Name, Messages, Bytes, Consumers] end,
    [Row || [VHost, Name] <- Queues, Row <- [catch Backlog(VHost, Name)], is_list(Row)]
end.
