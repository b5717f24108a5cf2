%% Publishes Count persistent messages of Size bytes to a queue or stream, from inside the broker that leads it.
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
        _ -> element(2, rabbit_amqqueue:stat(Queue)) end end,
    Await = fun Again(Goal) ->
        (Length() >= Goal andalso rabbit_alarm:get_alarms() =:= []) orelse begin timer:sleep(5), Again(Goal) end end,
    Batch = min(2000, 8000000 div Size),
    [begin
        Goal = min(Count, Sent + Batch),
        Copies = Goal - Sent,
        lists:zipwith(fun rabbit_queue_type:publish_at_most_once/2,
            lists:duplicate(Copies, Exchange), lists:duplicate(Copies, Message)),
        Await(Goal)
    end || Sent <- lists:seq(0, Count - 1, Batch)],
    Length()
end.
