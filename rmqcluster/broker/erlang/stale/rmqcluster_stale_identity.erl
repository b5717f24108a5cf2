%% Reads what identifies the queues that this broker's quorum replicas belong to. None of the replicas has to run.
%%
%% Before RabbitMQ 4.3, a queue has nothing but its name. A replica therefore has *marks*, and two replicas that share
%% one belong to the same queue:
%% - {replica, UId}: its own id, and those of the replicas that it has run with.
%% - {first, Term, Stamp}: the first entry of the queue's log, which is lost with the first snapshot.
%% rmqcluster_stale_recorder.erl keeps them in a file of the replica.
%%
%% A *stamp* is the time that a leader has put into an entry. It only tells entries apart: no two are ever put in order.
%%
%% Other members call this module, and may run another release: only add to what it returns. They load it into a broker
%% that lacks it, so it has no state and needs no other module of ours.
-module(rmqcluster_stale_identity).
-export([replicas/0, replicas/1, logs/1, snapshot_index/1, entry/2, marks_path/1, directory/1]).

%% Returns each replica's `uid`, `marks`, `is_recorded` and `has_log`, by its name.
replicas() -> maps:from_list([{RaName, replica(UId)} || {RaName, UId} <- ra_directory:list_registered(quorum_queues)]).

%% Does the same for those of these names that have a replica here.
replicas(RaNames) -> maps:from_list([{RaName, replica(UId)} || RaName <- RaNames, UId <- uids(RaName)]).

replica(UId) ->
    case recorded_marks(UId) of
        [] ->
            First = [{first, Term, Stamp} || {Term, Stamp} <- [entry(UId, 1)]],
            #{uid => UId, marks => [{replica, UId} | First], is_recorded => false,
                has_log => First =/= [] orelse snapshot_index(UId) > 0};
        Marks ->
            #{uid => UId, marks => Marks, is_recorded => true, has_log => true}
    end.

%% Returns [] if the file is missing or torn.
recorded_marks(UId) ->
    try
        {ok, Bytes} = prim_file:read_file(marks_path(UId)),
        [_ | _] = binary_to_term(Bytes)
    catch error:_ -> []
    end.

%% Takes {RaName, SnapshotIndex} of the caller's replicas. Returns by name whether the replica here `runs`, and where
%% its log ends if it leads (`leads_to`). Unless SnapshotIndex is `none`, it adds the `entry` at the first `index` that
%% both logs can still have.
logs(Asked) ->
    maps:from_list([{RaName, maps:merge(role(RaName), first_shared(UId, SnapshotIndex))}
        || {RaName, SnapshotIndex} <- Asked, UId <- uids(RaName)]).

role(RaName) ->
    LeadsTo = case ra:key_metrics({RaName, node()}) of #{state := leader, last_index := Last} -> Last; _ -> none end,
    #{runs => is_pid(whereis(RaName)), leads_to => LeadsTo}.

first_shared(_, none) -> #{};
first_shared(UId, SnapshotIndex) ->
    Index = 1 + max(SnapshotIndex, snapshot_index(UId)),
    #{index => Index, entry => entry(UId, Index)}.

%% Returns the index of the replica's newest snapshot, or 0. A snapshot's directory is named TERM_INDEX.
snapshot_index(UId) ->
    lists:max([0 | [list_to_integer(Index, 16) || Path <- filelib:wildcard("snapshots/*/snapshot.dat", directory(UId)),
        [_, _Term, Index, _] <- [string:lexemes(Path, "/_")]]]).

%% Returns the {Term, Stamp} of the log's entry at this index, or `none`.
entry(UId, Index) ->
    %% Ra moves entries from memory to segments, so they are looked for in that order.
    case stamped(fun() -> in_memory(UId, Index) end) of
        none -> stamped(fun() -> in_segments(segments(UId), Index) end);
        InMemory -> InMemory
    end.

stamped(Read) ->
    try
        {_, Term, Command} = Read(),
        {Term, maps:get(ts, element(2, Command))}
    catch error:_ -> none
    end.

in_memory(UId, Index) ->
    lists:last([Entry || Row <- ets:lookup(ra_log_open_mem_tables, UId),
        Entry <- ets:lookup(element(tuple_size(Row), Row), Index)]).

%% Returns the paths of the replica's segments, the oldest first.
segments(UId) ->
    [filename:join(directory(UId), Name) || Name <- lists:sort(filelib:wildcard("*.segment", directory(UId)))].

%% Fails if no segment has the entry. broker/node/raft_files.py has the format.
in_segments([Path | Newer], Index) ->
    {ok, File} = file:open(Path, [read, raw, binary]),
    Found = try
        {ok, <<"RASG", Version:16, Capacity:16>>} = file:read(File, 8),
        OffsetBits = maps:get(Version, #{1 => 32, 2 => 64}),
        {ok, Records} = file:read(File, Capacity * (24 + OffsetBits div 8)),
        case place(Index, OffsetBits, Records) of
            {Term, Offset, Length} ->
                {ok, Command} = file:pread(File, Offset, Length),
                {Index, Term, binary_to_term(Command)};
            in_a_newer_one -> in_a_newer_one
        end
    after
        file:close(File)
    end,
    case Found of in_a_newer_one -> in_segments(Newer, Index); _ -> Found end.

%% Looks for the entry in a segment's index. Fails if that has passed it.
place(_, _, <<>>) -> in_a_newer_one;
place(Index, OffsetBits, Records) ->
    <<At:64, Term:64, Offset:OffsetBits, Length:32, _:32, Rest/binary>> = Records,
    if
        At =:= Index -> {Term, Offset, Length};
        At < Index -> place(Index, OffsetBits, Rest)
    end.

uids(RaName) -> [UId || UId <- [ra_directory:uid_of(quorum_queues, RaName)], UId =/= undefined].

marks_path(UId) -> filename:join(directory(UId), "rmqcluster-marks").
directory(UId) -> unicode:characters_to_list(ra_env:server_data_dir(quorum_queues, UId)).
