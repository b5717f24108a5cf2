%% Lists the temporary (exclusive or transient) classic queues that absent members have left behind.
-module(rmqcluster_stranded).
-export([list/1]).

labels_max() -> 3.
searched_queues_max() -> 1000.

%% Returns [Node, Count, Queues, Exchanges] for each of the Absent members that has any. Queues has the labels of the
%% first few, and Exchanges those of the first few exchanges that route to such a queue.
%% A queue that the janitor keeps until a client needs it is left out, unless it refuses publishers.
list([]) -> [];
list(Absent) ->
    Harmless = maps:from_list([{Pid, true} || is_pid(whereis(rmqcluster_janitor_demand)), Node <- Absent,
        Pid <- rmqcluster_janitor_demand:blocking_nobody(Node)]),
    Homes = [{node(Pid), amqqueue:get_name(Queue)} || Queue <- rmqcluster_queue_records:of_type(rabbit_classic_queue),
        is_temporary(Queue), Pid <- [amqqueue:get_pid(Queue)], is_pid(Pid), not is_map_key(Pid, Harmless)],
    [[Node, length(Names), labels(Names), labels(sources(Names))]
        || Node <- Absent, [_ | _] = Names <- [proplists:get_all_values(Node, Homes)]].

is_temporary(Queue) -> is_pid(amqqueue:get_exclusive_owner(Queue)) orelse not amqqueue:is_durable(Queue).

labels(Resources) ->
    First = lists:sublist(lists:usort(Resources), labels_max()),
    [<<VHost/binary, " ", Name/binary>> || {resource, VHost, _, Name} <- First].

%% Returns the exchanges that these queues are bound to, except the default exchange.
sources(Names) ->
    [Source || Name <- lists:sublist(Names, searched_queues_max()),
        {binding, {_, _, _, <<_, _/binary>>} = Source, _, _, _} <- rabbit_binding:list_for_destination(Name)].
