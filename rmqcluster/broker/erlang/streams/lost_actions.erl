%% Lists the actions that the stream coordinator waits for although no process works on them, each as [VHost, Name,
%% Node, RaftIndex]. Fails unless the coordinator has a leader among the running nodes that answers and commits, and
%% whose state has a known shape.
%%
%% The leader starts and stops each replica in a process of its own, which reports back through the Raft log. A report
%% from an earlier epoch of the stream is dropped. The action is then lost, and the coordinator does nothing more for
%% that replica.
fun(RunningNames) ->
    Running = [binary_to_existing_atom(Name, utf8) || Name <- RunningNames],
    {ok, _, Leader} = ra:members([{rabbit_stream_coordinator, Node} || Node <- Running], 1000),
    %% Returns the leader's overview once it has applied the log up to Index.
    OverviewAt = fun Again(Index, Tries) when Tries > 0 ->
        {ok, #{leader_id := Leader, last_applied := Applied} = Overview, _} = ra:member_overview(Leader, 1000),
        case Applied >= Index of
            true -> Overview;
            false -> timer:sleep(200), Again(Index, Tries - 1)
        end
    end,
    %% Returns the actions that are running or, after 4.3, are queued because too many run. RabbitMQ renames this record
    %% whenever it changes its shape.
    Actions = fun
        ({aux, Begun, _}) -> maps:values(Begun);
        ({aux_v2, Begun, _, Waiting, _, _, _}) ->
            maps:values(Begun) ++ lists:map(fun({Kind, Id, Args, _}) -> {Id, Kind, Args} end, queue:to_list(Waiting))
    end,
    %% Returns the actions that the coordinator's state lists as current, but that have no process. `sleeping` is no
    %% action: after 4.3 its number is the time of a retry.
    Unattended = fun(#{machine := #{streams := Streams}, aux := Aux}) ->
        Attended = lists:map(fun({Id, _, #{node := Node}}) -> {Id, Node} end, Actions(Aux)),
        [{Id, Node, Index} || {Id, #{members := Members}} <- maps:to_list(Streams),
            {Node, #{current := {Kind, Index}}} <- maps:to_list(Members),
            lists:member(Kind, [starting, stopping, deleting, updating]),
            is_integer(Index), lists:member(Node, Running), not lists:member({Id, Node}, Attended)]
    end,
    %% A report that is in the log but not yet applied is only late. So look again once the whole log is applied.
    #{log := #{last_index := Logged}} = Before = OverviewAt(0, 1),
    Lost = ordsets:intersection(lists:usort(Unattended(Before)), lists:usort(Unattended(OverviewAt(Logged, 5)))),
    [[VHost, Name, Node, Index] || Lost =/= [], Queue <- rabbit_amqqueue:list(),
        #{name := QueueId} <- [amqqueue:get_type_state(Queue)],
        {Id, Node, Index} <- Lost, Id =:= QueueId,
        {resource, VHost, queue, Name} <- [amqqueue:get_name(Queue)]]
end.
