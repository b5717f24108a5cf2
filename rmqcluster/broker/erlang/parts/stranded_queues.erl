%% Lists the temporary (exclusive or transient) classic queues that the Absent members have left behind. Returns [Node,
%% Count, Queues, Exchanges] for each member that has any.
%% Queues has the labels of the first three, and Exchanges those of the first three exchanges that route to such a
%% queue. A queue that the janitor keeps until a client needs it is left out, unless it refuses publishers.
fun(Absent) ->
    IsTemporary = fun(Queue) -> is_pid(amqqueue:get_exclusive_owner(Queue)) orelse not amqqueue:is_durable(Queue) end,
    Harmless = maps:from_list([{Pid, true} || is_pid(whereis(rmqcluster_janitor_demand)), Node <- Absent,
        Pid <- rmqcluster_janitor_demand:blocking_nobody(Node)]),
    Homes = [{node(Pid), amqqueue:get_name(Queue)} || Absent =/= [], Queue <- rabbit_amqqueue:list(),
        amqqueue:get_type(Queue) =:= rabbit_classic_queue, IsTemporary(Queue),
        Pid <- [amqqueue:get_pid(Queue)], is_pid(Pid), not is_map_key(Pid, Harmless)],
    Labels = fun(Resources) ->
        [<<VHost/binary, " ", Name/binary>> || {resource, VHost, _, Name} <- lists:sublist(lists:usort(Resources), 3)]
    end,
    %% Returns the exchanges that these queues are bound to, except the default exchange.
    Sources = fun(Names) ->
        [Source || Name <- lists:sublist(Names, 1000),
            {binding, {_, _, _, <<_, _/binary>>} = Source, _, _, _} <- rabbit_binding:list_for_destination(Name)]
    end,
    [[Node, length(Names), Labels(Names), Labels(Sources(Names))]
        || Node <- Absent, [_ | _] = Names <- [proplists:get_all_values(Node, Homes)]]
end.
