%% Lists the temporary queues of these absent members, as [Node, Count, [Label]] with the labels of the first few.
fun(Absent) ->
    IsTemporary = fun(Queue) -> is_pid(amqqueue:get_exclusive_owner(Queue)) orelse not amqqueue:is_durable(Queue) end,
    Homes = [{node(Pid), amqqueue:get_name(Queue)} || Absent =/= [], Queue <- rabbit_amqqueue:list(),
        amqqueue:get_type(Queue) =:= rabbit_classic_queue, IsTemporary(Queue),
        Pid <- [amqqueue:get_pid(Queue)], is_pid(Pid)],
    Label = fun({resource, VHost, queue, Name}) -> <<VHost/binary, " ", Name/binary>> end,
    [[Node, length(Names), lists:map(Label, lists:sublist(lists:sort(Names), 3))]
        || Node <- Absent, [_ | _] = Names <- [proplists:get_all_values(Node, Homes)]]
end.
