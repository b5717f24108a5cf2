%% Finds and repairs the actions that the stream coordinator waits for although no process works on them.
%%
%% Its leader starts and stops each replica in a process of its own, which reports back through the Raft log. A report
%% from an earlier epoch of the stream is dropped. The action is then lost, and the coordinator does nothing more for
%% that replica.
-module(rmqcluster_lost_actions).
-export([list/1, move_leader/1]).

answer_ms() -> 1000.
poll_ms() -> 200.

%% Returns [VHost, Name, Node, RaftIndex] for each. Returns null unless the coordinator has a leader among the running
%% nodes that answers and commits, and whose state has a known shape.
list(RunningNames) ->
    try
        Lost = lost(lists:map(fun erlang:binary_to_existing_atom/1, RunningNames)),
        [rmqcluster_queue_records:names(Queue) ++ [Node, Index] || Lost =/= [], Queue <- rmqcluster_queue_records:up(),
            #{name := QueueId} <- [amqqueue:get_type_state(Queue)], {Id, Node, Index} <- Lost, Id =:= QueueId]
    catch _:_ -> null
    end.

%% A report that is in the log but not yet applied is only late. So this looks again once the whole log is applied.
lost(Running) ->
    {ok, _, Leader} = ra:members([{rabbit_stream_coordinator, Node} || Node <- Running], answer_ms()),
    #{log := #{last_index := Logged}} = Before = overview_at(Leader, 0, 1),
    ordsets:intersection(unattended(Before, Running), unattended(overview_at(Leader, Logged, 5), Running)).

%% Returns the leader's overview once it has applied the log up to Index.
overview_at(Leader, Index, Tries) when Tries > 0 ->
    {ok, #{leader_id := Leader, last_applied := Applied} = Overview, _} = ra:member_overview(Leader, answer_ms()),
    case Applied >= Index of
        true -> Overview;
        false -> timer:sleep(poll_ms()), overview_at(Leader, Index, Tries - 1)
    end.

%% Returns the actions that the coordinator's state lists as current, but that have no process. `sleeping` is no action:
%% after 4.3 its number is the time of a retry.
unattended(#{machine := #{streams := Streams}, aux := Aux}, Running) ->
    Attended = lists:map(fun({Id, _, #{node := Node}}) -> {Id, Node} end, actions(Aux)),
    lists:usort([{Id, Node, Index} || {Id, #{members := Members}} <- maps:to_list(Streams),
        {Node, #{current := {Kind, Index}}} <- maps:to_list(Members),
        lists:member(Kind, [starting, stopping, deleting, updating]),
        is_integer(Index), lists:member(Node, Running), not lists:member({Id, Node}, Attended)]).

%% Returns the actions that are running or, after 4.3, are queued because too many run. RabbitMQ renames this record
%% whenever it changes its shape.
actions({aux, Begun, _}) -> maps:values(Begun);
actions({aux_v2, Begun, _, Waiting, _, _, _}) ->
    maps:values(Begun) ++ lists:map(fun({Kind, Id, Args, _}) -> {Id, Kind, Args} end, queue:to_list(Waiting)).

%% Asks the coordinator's leader to hand over to one of these nodes, and returns whether it agreed. That is the repair,
%% because a new leader repeats every action that is still open.
move_leader(HeirNames) ->
    Servers = [{rabbit_stream_coordinator, binary_to_existing_atom(Name)} || Name <- HeirNames],
    {ok, _, Leader} = ra:members(Servers, answer_ms()),
    %% Choose at random, so that one heir that cannot win does not use up every try.
    case lists:sort([{rand:uniform(), Heir} || Heir <- Servers -- [Leader], (catch is_fit(Heir, Leader)) =:= true]) of
        [] -> false;
        [{_, Heir} | _] -> ra:transfer_leadership(Leader, Heir) =:= ok
    end.

%% Tells whether a server may take over. It has to follow the same leader. One that still runs actions from an earlier
%% term, which its `aux` lists, crashes when it leads again (in `fail_active_actions`).
is_fit({_, Node} = Server, Leader) ->
    {ok, #{leader_id := Leader, aux := Aux}, _} = ra:member_overview(Server, answer_ms()),
    Workers = maps:keys(element(2, Aux)),
    not lists:any(fun(Pid) -> erpc:call(Node, erlang, is_process_alive, [Pid], answer_ms()) end, Workers).
