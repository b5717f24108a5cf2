%% Runs one round of inspect.erl on one node. Returns {Replicas, Streams, Messages, Room}:
%% - Replicas: {Group, RaftState, IsVoter, Term, Index, IsLive} for each running Ra server. IsLive may be `unknown`.
%% - Streams: the argument, which is the result of streams/local_replicas.erl.
%% - Messages: {QueueName, {Ready, Unacknowledged, HeldBack, Bytes}} for each queue that has any, if CountsMessages is
%%   true. HeldBack is the rest of its messages: dead letters and delayed retries.
%% - Room: the free disk space and the used memory, each with its limit.
%% In the second round Probe is true, so each replica is pinged. Leaders then maps each Raft group to the {Term, Node,
%% Index} that its leader had in the first round.
fun(Streams, Leaders, Probe, CountsMessages) ->
    _ = code:ensure_loaded(ra),
    HasKeyMetrics = erlang:function_exported(ra, key_metrics, 1),
    States = [Row || Row <- ets:tab2list(ra_state), is_pid(whereis(element(1, Row)))],
    Until = erlang:monotonic_time(millisecond) + 2000,
    MsLeft = fun() -> max(0, Until - erlang:monotonic_time(millisecond)) end,
    IsLoading = fun(Row) -> lists:member(element(2, Row), [recover, recovered, receive_snapshot]) end,
    Pings = [{element(1, Row), gen_statem:send_request(element(1, Row), ping)}
        || Probe, Row <- States, not IsLoading(Row)],
    Pongs = maps:from_list([{Name, case gen_statem:wait_response(Ping, MsLeft()) of {reply, _} -> true; _ -> false end}
        || {Name, Ping} <- Pings]),
    %% Without `ra:key_metrics`, the end of each log comes from Ra's table of metrics.
    LogEnds = maps:from_list([{RaName, End} || not HasKeyMetrics, {{resource, _, _, _} = Key, _, _, _, _, End, _}
        <- ets:tab2list(ra_metrics), {ok, Queue} <- [rabbit_amqqueue:lookup(Key)],
        {RaName, _} <- [amqqueue:get_pid(Queue)]]),

    %% Returns a replica's {Term, Index, LogEnd}. Index is the last entry that it has both applied and written.
    Position = fun(Name) -> case HasKeyMetrics of
        true ->
            Metrics = ra:key_metrics({Name, node()}),
            Applied = maps:get(last_applied, Metrics, -1),
            Written = case Metrics of #{state := follower, last_written_index := Last} -> Last; _ -> Applied end,
            {maps:get(term, Metrics, 0), min(Applied, Written), maps:get(last_index, Metrics, -1)};
        false ->
            case maps:get(Name, Pongs, true)
                andalso (catch ra:local_query({Name, node()}, {erlang, is_map, []}, 1000)) of
                {ok, {{Index, Term}, _}, _} -> {Term, Index, maps:get(Name, LogEnds, -1)};
                _ -> {0, -1, -1} end end end,

    %% Tells whether a leader gets past Index before the time is up.
    Commits = fun Again(Name, Index) -> element(2, Position(Name)) > Index
        orelse (MsLeft() > 0 andalso timer:sleep(10) =:= ok andalso Again(Name, Index)) end,

    %% Returns the index that a follower counts as having reached, and asks it directly if it seems to lag. If it has
    %% written up to the goal in the leader's term, it has the leader's log, even before it applies the end.
    Reached = fun Again(Name, Index) -> case Leaders of
        #{Name := {Term, _, Goal}} when HasKeyMetrics, Index < Goal ->
            case catch ra:member_overview({Name, node()}, MsLeft()) of
                {ok, #{last_applied := Applied, log := #{last_written_index_term := {Written, WrittenTerm}}}, _}
                    when Written >= Goal, Applied >= Goal orelse WrittenTerm =:= Term -> Goal;
                {ok, #{log := #{last_index := Received}}, _} when Received >= Goal ->
                    case MsLeft() > 20 of true -> timer:sleep(10), Again(Name, Index); false -> Index end;
                _ -> Index end;
        _ -> Index end end,

    Replica = fun(Row, {Term, Index, LogEnd}) ->
        {Name, State} = {element(1, Row), element(2, Row)},
        IsVoter = (HasKeyMetrics orelse Index >= 0)
            andalso (tuple_size(Row) < 3 orelse lists:member(element(3, Row), [voter, unknown])),
        IsLive = case maps:get(Name, Pongs, unknown) of
            true when State =:= leader, LogEnd > Index -> Commits(Name, Index);
            Answered -> Answered end,
        At = case {State, IsLive} of {follower, true} -> Reached(Name, Index); _ -> Index end,
        {Name, State, IsVoter, Term, At, IsLive} end,

    Positions = [{Row, Position(element(1, Row))} || Row <- States],

    Bytes = fun(Name) -> case catch ets:lookup(queue_metrics, Name) of
        [{_, Infos, _}] -> proplists:get_value(message_bytes, Infos, 0);
        _ -> 0 end end,

    Counts = case CountsMessages andalso (catch ets:tab2list(queue_coarse_metrics)) of
        Rows when is_list(Rows) -> Rows; _ -> [] end,
    Number = fun(Get) -> case catch Get() of Value when is_number(Value) -> Value; _ -> null end end,

    {[Replica(Row, At) || {Row, At} <- Positions],
     Streams,
     [{Name, {Ready, Unacked, max(0, Total - Ready - Unacked), Bytes(Name)}}
         || {Name, Ready, Unacked, Total, _} <- Counts, Total > 0],
     [[disk, Number(fun rabbit_disk_monitor:get_disk_free/0), Number(fun rabbit_disk_monitor:get_disk_free_limit/0)],
      [memory, Number(fun vm_memory_monitor:get_process_memory/0), Number(fun vm_memory_monitor:get_memory_limit/0)]]}
end.
