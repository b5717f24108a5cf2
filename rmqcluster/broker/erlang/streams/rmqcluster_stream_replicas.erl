%% Lists the writers and replicas of streams that run on this node.
%%
%% Offsets and epochs come from the counters (metrics) that Osiris keeps for each process. A counter outlives a process
%% that was killed or failed to start, so the list of processes comes from osiris_server_sup, their Erlang supervisor.
-module(rmqcluster_stream_replicas).
-export([list/0]).

answer_ms() -> 2000.

%% Returns {Role, StreamId, Epoch, Position, LastOffset} for each. Position is the committed offset for a writer (the
%% stream's leader), and LastOffset for a replica.
%%
%% Epoch is the stream's own, which rises with each election of a writer, and is unrelated to the lease's epoch.
%% We report 0 in its place for a process that must count neither as down nor as caught up. There are three cases:
%% - The process is loading its log.
%% - The stream coordinator is a Raft cluster, and consumers find a replica through its member on this node. That member
%%   does not know the replica yet, or does not exist yet, as on a node that has just joined.
%% - osiris_server_sup does not answer in time. It is blocked while it stops a child or, on RabbitMQ 3.10, starts one.
%%   Every process that has a counter is then listed.
list() ->
    Counters = counters(),
    try gen_server:call(osiris_server_sup, which_children, answer_ms()) of
        Children ->
            Running = [describe(Role, iolist_to_binary(Id), Counters) || {Id, Pid, _, [Role]} <- Children, is_pid(Pid)],
            element(1, lists:mapfoldl(fun as_consumers_find_it/2, answers, Running))
    catch
        exit:{timeout, _} -> [without_epoch(describe(Role, Id, Counters)) || {Role, Id} <- maps:keys(Counters)];
        exit:_ -> []  % The supervisor does not run, so neither does any writer or replica.
    end.

counters() ->
    Overview = try osiris_counters:overview() catch error:_ -> #{} end,
    maps:from_list([{{Role, iolist_to_binary(Id)}, Counter}
        || {{Role, {resource, _, queue, _} = Name}, Counter} <- maps:to_list(Overview),
           {ok, Queue} <- [rabbit_amqqueue:lookup(Name)], #{name := Id} <- [amqqueue:get_type_state(Queue)]]).

describe(Role, Id, Counters) ->
    Counter = maps:get({Role, Id}, Counters, #{epoch => 0}),
    LastOffset = maps:get(offset, Counter, -1),
    Position = case Role of
        osiris_writer -> maps:get(committed_offset, Counter, -1);
        _ -> LastOffset
    end,
    {Role, Id, maps:get(epoch, Counter, 1), Position, LastOffset}.  % RabbitMQ 3.10 counts no epochs.

without_epoch(Process) -> setelement(3, Process, 0).

%% Takes a replica's epoch away unless the coordinator's local member knows the replica. The second argument is
%% `answers` until a call fails, as by a timeout, and then `silent`. The remaining replicas are then not looked up,
%% which could take 2 s each.
as_consumers_find_it({osiris_replica, _, _, _, _} = Replica, silent) -> {without_epoch(Replica), silent};
as_consumers_find_it({osiris_replica, Id, _, _, _} = Replica, answers) ->
    try erpc:call(node(), rabbit_stream_coordinator, local_pid, [binary_to_list(Id)], answer_ms()) of
        {ok, _} -> {Replica, answers};
        _ -> {without_epoch(Replica), answers}
    catch _:_ -> {without_epoch(Replica), silent}
    end;
as_consumers_find_it(Writer, Coordinator) -> {Writer, Coordinator}.
