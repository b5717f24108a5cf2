%% Answers one round of an inspection for this broker (see rmqcluster_inspection_rounds.erl).
-module(rmqcluster_inspection_node).
-export([answer/3]).

-record(round, {leaders, pongs, until, has_key_metrics, log_ends}).

probing_ms() -> 2000.
query_ms() -> 1000.
poll_ms() -> 10.

%% Returns a map of:
%% - `replicas`: {Group, RaftState, IsVoter, Term, Index, IsLive} for each running Ra server. IsLive may be `unknown`.
%% - `streams`: the result of rmqcluster_stream_replicas.erl.
%% - `messages`: {QueueName, {Ready, Unacknowledged, HeldBack, Bytes}} for each queue that has any, if CountsMessages.
%%   HeldBack is the rest of its messages: dead letters and delayed retries.
%% - `room`: the free disk space and the used memory, each with its limit.
%% In the second round Probes is true, so each replica is pinged. Leaders then maps each Raft group to the {Term, Node,
%% Index} that its leader had in the first round.
answer(Leaders, Probes, CountsMessages) ->
    Streams = rmqcluster_stream_replicas:list(),
    Replicas = replicas(Leaders, Probes),
    #{disk_free := Free, disk_limit := DiskLimit, memory_used := Used, memory_limit := MemoryLimit} =
        rmqcluster_limits:gauges(),
    #{replicas => Replicas, streams => Streams, messages => [Row || CountsMessages, Row <- messages()],
      room => [[disk, Free, DiskLimit], [memory, Used, MemoryLimit]]}.

replicas(Leaders, Probes) ->
    _ = code:ensure_loaded(ra),
    HasKeyMetrics = erlang:function_exported(ra, key_metrics, 1),
    Servers = rmqcluster_ra:running(),
    Until = erlang:monotonic_time(millisecond) + probing_ms(),
    Pings = [{Name, gen_statem:send_request(Name, ping)}
        || Probes, {Name, State, _} <- Servers, not lists:member(State, [recover, recovered, receive_snapshot])],
    Pongs = maps:from_list([{Name, is_answered(Ping, Until)} || {Name, Ping} <- Pings]),
    Round = #round{leaders = Leaders, pongs = Pongs, until = Until, has_key_metrics = HasKeyMetrics,
        log_ends = maps:from_list([Entry || not HasKeyMetrics, Entry <- log_ends()])},
    Positions = [{Server, position(Name, Round)} || {Name, _, _} = Server <- Servers],
    [replica(Server, Position, Round) || {Server, Position} <- Positions].

ms_left(Until) -> max(0, Until - erlang:monotonic_time(millisecond)).

is_answered(Ping, Until) ->
    case gen_statem:wait_response(Ping, ms_left(Until)) of
        {reply, _} -> true;
        _ -> false
    end.

%% Without `ra:key_metrics`, the end of each log comes from Ra's table of metrics.
log_ends() ->
    [{RaName, End} || {{resource, _, _, _} = Key, _, _, _, _, End, _} <- ets:tab2list(ra_metrics),
        {ok, Queue} <- [rabbit_amqqueue:lookup(Key)], {RaName, _} <- [amqqueue:get_pid(Queue)]].

%% Returns a replica's {Term, Index, LogEnd}. Index is the last entry that it has both applied and written.
position(Name, #round{has_key_metrics = true}) ->
    Metrics = ra:key_metrics({Name, node()}),
    Applied = maps:get(last_applied, Metrics, -1),
    Written = case Metrics of
        #{state := follower, last_written_index := Last} -> Last;
        _ -> Applied
    end,
    {maps:get(term, Metrics, 0), min(Applied, Written), maps:get(last_index, Metrics, -1)};
position(Name, #round{pongs = Pongs, log_ends = LogEnds}) ->
    case maps:get(Name, Pongs, true) andalso (catch ra:local_query({Name, node()}, {erlang, is_map, []}, query_ms())) of
        {ok, {{Index, Term}, _}, _} -> {Term, Index, maps:get(Name, LogEnds, -1)};
        _ -> {0, -1, -1}
    end.

replica({Name, State, Membership}, {Term, Index, LogEnd}, Round) ->
    IsVoter = (Round#round.has_key_metrics orelse Index >= 0) andalso lists:member(Membership, [voter, unknown]),
    IsLive = case maps:get(Name, Round#round.pongs, unknown) of
        true when State =:= leader, LogEnd > Index -> commits(Name, Index, Round);
        HasAnswered -> HasAnswered
    end,
    At = case {State, IsLive} of
        {follower, true} -> reached(Name, Index, Round);
        _ -> Index
    end,
    {Name, State, IsVoter, Term, At, IsLive}.

%% Tells whether a leader gets past Index before the time is up.
commits(Name, Index, #round{until = Until} = Round) ->
    element(2, position(Name, Round)) > Index
        orelse ms_left(Until) > 0 andalso begin timer:sleep(poll_ms()), commits(Name, Index, Round) end.

%% Returns the index that a follower counts as having reached, and asks it directly if it seems to lag.
reached(Name, Index, #round{leaders = Leaders, has_key_metrics = HasKeyMetrics, until = Until}) ->
    case Leaders of
        #{Name := {Term, _, Goal}} when HasKeyMetrics, Index < Goal ->
            case has_log(Name, Term, Goal, Until) of
                true -> Goal;
                false -> Index
            end;
        _ -> Index
    end.

%% A follower that has written up to Goal in the leader's term has the leader's log, even before it applies the end.
has_log(Name, Term, Goal, Until) ->
    case catch ra:member_overview({Name, node()}, ms_left(Until)) of
        {ok, #{last_applied := Applied, log := #{last_written_index_term := {Written, WrittenTerm}}}, _}
            when Written >= Goal, Applied >= Goal orelse WrittenTerm =:= Term -> true;
        {ok, #{log := #{last_index := Received}}, _} when Received >= Goal ->
            ms_left(Until) > 2 * poll_ms() andalso begin timer:sleep(poll_ms()), has_log(Name, Term, Goal, Until) end;
        _ -> false
    end.

messages() ->
    Rows = try ets:tab2list(queue_coarse_metrics) catch error:badarg -> [] end,
    [{Name, {Ready, Unacknowledged, max(0, Total - Ready - Unacknowledged), bytes(Name)}}
        || {Name, Ready, Unacknowledged, Total, _} <- Rows, Total > 0].

bytes(Name) ->
    case catch ets:lookup(queue_metrics, Name) of
        [{_, Infos, _}] -> proplists:get_value(message_bytes, Infos, 0);
        _ -> 0
    end.
