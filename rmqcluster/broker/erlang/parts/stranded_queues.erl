%% Lists the temporary queues of these absent members, as [Node, Count, Queues, Exchanges].
%% The last two are the labels of the first few queues, and of the first few exchanges that route to any of them.
fun(Absent) ->
    IsTemporary = fun(Queue) -> is_pid(amqqueue:get_exclusive_owner(Queue)) orelse not amqqueue:is_durable(Queue) end,
    Homes = [{node(Pid), amqqueue:get_name(Queue)} || Absent =/= [], Queue <- rabbit_amqqueue:list(),
        amqqueue:get_type(Queue) =:= rabbit_classic_queue, IsTemporary(Queue),
        Pid <- [amqqueue:get_pid(Queue)], is_pid(Pid)],
    Labels = fun(Resources) ->
        [<<VHost/binary, " ", Name/binary>> || {resource, VHost, _, Name} <- lists:sublist(lists:usort(Resources), 3)]
    end,
    Sources = fun(Names) ->
        [Source || Name <- lists:sublist(Names, 1000),
            {binding, {_, _, _, <<_, _/binary>>} = Source, _, _, _} <- rabbit_binding:list_for_destination(Name)]
    end,
    [[Node, length(Names), Labels(Names), Labels(Sources(Names))]
        || Node <- Absent, [_ | _] = Names <- [proplists:get_all_values(Node, Homes)]]
end.
