%% Returns the fields of `CountedMessages` (discards.py) for each [VHost, Name] in Queues, or null for one that does not
%% answer within Timeout. The queues are asked directly and all at once: the statistics lag, and RabbitMQ's own
%% functions report a quorum queue without a leader as empty.
%% OnNodes is on_nodes.erl, and CountStream the text of count_stream.erl.
fun(OnNodes, CountStream, Queues, Timeout) ->
    Classic = fun(Q) ->
        [{messages, All}, {messages_ready, Ready}, {message_bytes_ready, Bytes}, {consumers, Consumers}] =
            rabbit_amqqueue:info(Q, [messages, messages_ready, message_bytes_ready, consumers]),
        #{messages => All, limited => Ready, size_bytes => Bytes, consumers => Consumers} end,

    Quorum = fun(Q) ->
        %% This returns once a majority confirms the leader, and that has applied its log.
        {ok, _, Leader} = ra:consistent_query(amqqueue:get_pid(Q), {erlang, is_tuple, []}, Timeout),
        Overview = case erlang:function_exported(ra, member_overview, 2) of
            true -> {ok, #{machine := Machine}, _} = ra:member_overview(Leader, Timeout), Machine;
            false -> {ok, {_, Machine}, _} = ra:local_query(Leader, {rabbit_fifo, overview, []}, Timeout), Machine end,
        #{num_messages := All, num_ready_messages := Ready, num_checked_out := Held, num_consumers := Consumers,
            enqueue_message_bytes := Bytes} = Overview,
        Sum = fun(Keys) -> lists:sum(maps:values(maps:with(Keys, Overview))) end,
        DeadLetters = Sum([num_discarded, num_discard_checked_out]),
        Delayed = Sum([num_delayed_messages]),
        #{messages => All, limited => Ready + Delayed + DeadLetters, consumers => Consumers,
            size_bytes => Bytes + Sum([discard_message_bytes, discard_checkout_message_bytes]),
            delivered => Held + Delayed + maps:get(num_ready_messages_return, Overview, Ready),
            dead_letters => DeadLetters} end,

    Stream = fun(Q) ->
        [{_, Counts}] = OnNodes([node(amqqueue:get_pid(Q))], CountStream, [Q], Timeout),
        Counts end,

    %% Mnesia hides a queue whose member is down, so only a queue without a durable record either is gone.
    Count = fun(Name) ->
        Counts = case rabbit_amqqueue:lookup(Name) of
            {ok, Q} -> (maps:get(amqqueue:get_type(Q),
                #{rabbit_classic_queue => Classic, rabbit_quorum_queue => Quorum, rabbit_stream_queue => Stream}))(Q);
            {error, not_found} -> not_found = rabbit_amqqueue:not_found_or_absent_dirty(Name), #{messages => 0} end,
        true = lists:all(fun erlang:is_integer/1, maps:values(Counts)),
        Counts end,

    Deadline = erlang:monotonic_time(millisecond) + Timeout,
    Workers = [spawn_monitor(fun() -> exit({counted, catch Count(rabbit_misc:r(VHost, queue, Name))}) end)
        || [VHost, Name] <- Queues],
    [receive
        {'DOWN', Monitor, process, _, {counted, #{} = Result}} -> Result;
        {'DOWN', Monitor, process, _, _} -> null
    after max(0, Deadline - erlang:monotonic_time(millisecond)) ->
        demonitor(Monitor, [flush]),
        exit(Worker, kill),
        null
    end || {Worker, Monitor} <- Workers]
end.
