%% One round of inspect.erl on one node. Returns {Replicas, Streams, Messages, Room}.
%% In the second round Probe is true, and Leaders maps each Raft group to its leader's {Term, Node, Index} of the first.
fun(Streams, Leaders, Probe) ->
    _ = code:ensure_loaded(ra),
    Current = erlang:function_exported(ra, key_metrics, 1),
    States = [Row || Row <- ets:tab2list(ra_state), is_pid(whereis(element(1, Row)))],
    Until = erlang:monotonic_time(millisecond) + 2000,
    Left = fun() -> max(0, Until - erlang:monotonic_time(millisecond)) end,
    Loading = fun(Row) -> lists:member(element(2, Row), [recover, recovered, receive_snapshot]) end,
    Pings = [{element(1, Row), gen_statem:send_request(element(1, Row), ping)}
        || Probe, Row <- States, not Loading(Row)],
    Pongs = maps:from_list([{Name, case gen_statem:wait_response(Ping, Left()) of {reply, _} -> true; _ -> false end}
        || {Name, Ping} <- Pings]),
    LogEnds = maps:from_list([{Ra, End} || not Current, {{resource, _, _, _} = Key, _, _, _, _, End, _}
        <- ets:tab2list(ra_metrics), {ok, Q} <- [rabbit_amqqueue:lookup(Key)], {Ra, _} <- [amqqueue:get_pid(Q)]]),

    %% {Term, the index that is both applied and written, the end of the log}
    Position = fun(Name) -> case Current of
        true ->
            M = ra:key_metrics({Name, node()}),
            Applied = maps:get(last_applied, M, -1),
            Written = case M of #{state := follower, last_written_index := Last} -> Last; _ -> Applied end,
            {maps:get(term, M, 0), min(Applied, Written), maps:get(last_index, M, -1)};
        false ->
            case maps:get(Name, Pongs, true)
                andalso (catch ra:local_query({Name, node()}, {erlang, is_map, []}, 1000)) of
                {ok, {{Index, Term}, _}, _} -> {Term, Index, maps:get(Name, LogEnds, -1)};
                _ -> {0, -1, -1} end end end,

    Commits = fun Again(Name, Index) -> element(2, Position(Name)) > Index
        orelse (Left() > 0 andalso timer:sleep(10) =:= ok andalso Again(Name, Index)) end,

    %% A follower that has written up to the goal in the leader's term has its log, even before it applies the end.
    Reached = fun Again(Name, Index) -> case Leaders of
        #{Name := {Term, _, Goal}} when Current, Index < Goal ->
            case catch ra:member_overview({Name, node()}, Left()) of
                {ok, #{last_applied := Applied, log := #{last_written_index_term := {Written, In}}}, _}
                    when Written >= Goal, Applied >= Goal orelse In =:= Term -> Goal;
                {ok, #{log := #{last_index := Received}}, _} when Received >= Goal ->
                    case Left() > 20 of true -> timer:sleep(10), Again(Name, Index); false -> Index end;
                _ -> Index end;
        _ -> Index end end,

    Replica = fun(Row, {Term, Index, Logged}) ->
        {Name, State} = {element(1, Row), element(2, Row)},
        Voter = (Current orelse Index >= 0)
            andalso (tuple_size(Row) < 3 orelse lists:member(element(3, Row), [voter, unknown])),
        Live = case maps:get(Name, Pongs, unknown) of
            true when State =:= leader, Logged > Index -> Commits(Name, Index);
            Answered -> Answered end,
        At = case {State, Live} of {follower, true} -> Reached(Name, Index); _ -> Index end,
        {Name, State, Voter, Term, At, Live} end,

    Positions = [{Row, Position(element(1, Row))} || Row <- States],

    Bytes = fun(Name) -> case catch ets:lookup(queue_metrics, Name) of
        [{_, Infos, _}] -> proplists:get_value(message_bytes, Infos, 0);
        _ -> 0 end end,

    Counts = case catch ets:tab2list(queue_coarse_metrics) of Known when is_list(Known) -> Known; _ -> [] end,
    Number = fun(Get) -> case catch Get() of N when is_number(N) -> N; _ -> null end end,

    {[Replica(Row, At) || {Row, At} <- Positions],
     Streams,
     [{Name, {Ready, Unacked, Bytes(Name)}} || {Name, Ready, Unacked, All, _} <- Counts, All > 0],
     [[disk, Number(fun rabbit_disk_monitor:get_disk_free/0), Number(fun rabbit_disk_monitor:get_disk_free_limit/0)],
      [memory, Number(fun vm_memory_monitor:get_process_memory/0), Number(fun vm_memory_monitor:get_memory_limit/0)]]}
end.
