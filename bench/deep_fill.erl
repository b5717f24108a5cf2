%% Fills a queue, or a stream that this broker leads, with at least Count persistent messages of Size bytes.
%% It waits after each batch until the queue has taken it and no alarm is raised, since nothing else holds it back.
fun(Name, Count, Size) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"app1">>, queue, Name)),
    Content = rabbit_basic:build_content(rabbit_basic:properties([{delivery_mode, 2}]), rand:bytes(Size)),
    Exchange = rabbit_misc:r(<<"app1">>, exchange, <<>>),
    {ok, Message} = mc_amqpl:message(Exchange, Name, Content),
    Length = fun() -> case amqqueue:get_type(Queue) of
        rabbit_stream_queue ->
            #{offset := Last} = osiris_counters:overview({osiris_writer, amqqueue:get_name(Queue)}),
            Last + 1;
        %% `stat` would answer 0 for a leader that is busy.
        rabbit_quorum_queue ->
            {ok, {_, #{num_messages := Messages}}, _} =
                ra:leader_query(amqqueue:get_pid(Queue), {rabbit_fifo, overview, []}, 60000),
            Messages;
        _ -> element(2, rabbit_amqqueue:stat(Queue)) end end,
    %% A batch is dropped if the leader moves meanwhile, so the wait has to end by itself.
    Await = fun Again(Goal, Tries) ->
        Length() >= Goal orelse Tries =:= 0 orelse begin timer:sleep(5), Again(Goal, Tries - 1) end end,
    Batch = min(2000, 8000000 div Size),
    Fill = fun Again() -> case {Length(), rabbit_alarm:get_alarms()} of
        {Held, _} when Held >= Count -> true;
        {_, [_ | _]} -> timer:sleep(100), Again();
        {Held, []} ->
            Copies = min(Batch, Count - Held),
            lists:zipwith(fun rabbit_queue_type:publish_at_most_once/2,
                lists:duplicate(Copies, Exchange), lists:duplicate(Copies, Message)),
            Await(Held + Copies, 1000),
            Again() end end,
    Fill()
end.
