%% Writes and reads the replay log's *checkpoints*. A checkpoint is a quorum queue's state at one index of its log, from
%% which the later entries can be applied again. A file has one *round* of them, with every replica of this broker.
%%
%% A record is the CRC-32 of its head, the sizes of head and state (4 bytes each), the head, and the compressed state.
%% Both are in Erlang's external format. A file that ends in the middle of a record is read up to there.
-module(rmqcluster_replay_checkpoints).
-export([announce/2, save/2, present/1, heads/2, state/2]).

answer_ms() -> 1000.
%% A replica goes on copying after a timeout, so asking it again would only add to its work.
copy_ms() -> 100000.
remembered_bytes_max() -> 4096.
%% Copying a longer queue's state would hold up its leader, and so its clients. Two followers have it instead.
leader_messages_max() -> 50000.
table() -> 'rmqcluster_checkpoints'.

%% Tells this broker where its replay log is, and how much room that would give up. Returns the disk alarm's limit.
announce(Directory, Bytes) ->
    persistent_term:put('rmqcluster_replay_directory', Directory),
    persistent_term:put('rmqcluster_replay_bytes', Bytes),
    map_get(disk_limit, rmqcluster_limits:gauges()).

%% Appends to a file the checkpoints of the replicas that are new or, if this begins a round, of all.
%% Returns the `bytes` that were copied and written, and whether any replica `is_lacking` that may answer later.
save(Path, IsRound) ->
    ets:whereis(table()) =:= undefined andalso create_table(),
    Replicas = [{UId, Name, Role} || {Name, Role, _} <- rmqcluster_ra:running(), UId <- [rmqcluster_ra:uid(Name)],
        is_binary(UId)],
    IsRound andalso forget_others(maps:from_keys([UId || {UId, _, _} <- Replicas], true)),
    Found = [records(Replica, ets:lookup(table(), UId)) || {UId, _, _} = Replica <- Replicas,
        IsRound orelse not ets:member(table(), UId)],
    Records = [Record || {_, Record} <- Found],
    (IsRound orelse Records =/= []) andalso (ok = file:write_file(Path, Records, [append, raw])),
    #{bytes => iolist_size(Records) + lists:sum([Copied || {Copied, _} <- Found]),
        is_lacking => lists:member(lacking, Found)}.

%% The table has each replica's last record if that is small. A round repeats it while the replica has applied nothing.
create_table() ->
    Owner = spawn(fun() -> group_leader(whereis(init), self()), timer:sleep(infinity) end),
    ets:give_away(ets:new(table(), [named_table, public]), Owner, none).

forget_others(UIds) ->
    [ets:delete(table(), UId) || [UId] <- ets:match(table(), {'$1', '_', '_'}), not is_map_key(UId, UIds)].

%% Returns {CopiedBytes, Records}, or `lacking`.
records({UId, Name, Role}, Known) ->
    Applied = rmqcluster_ra:counter(Name, last_applied, unknown),
    case Known of
        [{_, Applied, Record}] -> {0, Record};
        _ when Role =:= recover; Role =:= receive_snapshot -> lacking;
        _ -> try fresh(UId, Name, Known =:= []) catch _:_ -> lacking end
    end.

%% A replica that is new also gets the state before its first entry. One that has no head is tried again each round.
fresh(UId, Name, IsNew) ->
    case present(Name) of
        #{replica := UId} = Head ->
            {Place, State} = rmqcluster_ra:inside(Name, copy_ms(), fun(Role, Server, _) ->
                {place(Server), copy(Role, Server, length(map_get(replicas, Head)))}
            end),
            Record = record(maps:merge(Head, Place), State),
            ets:insert(table(), case byte_size(Record) =< remembered_bytes_max() of
                true -> {UId, map_get(index, Place), Record};
                false -> {UId, none, <<>>}
            end),
            {byte_size(State), [[initial(Head, rmqcluster_ra:creation(UId)) || IsNew], Record]};
        none ->
            ets:insert(table(), {UId, none, <<>>}),
            {0, []}
    end.

copy(Role, #{machine_state := Machine, last_applied := Applied}, Replicas) ->
    IsSpared = Role =:= leader andalso Replicas >= 3 andalso rmqcluster_fifo:total(Machine) > leader_messages_max(),
    case IsSpared orelse Applied =:= 0 of true -> <<>>; false -> term_to_binary(Machine) end.

initial(Head, {Version, #{created := Time} = Config}) when Version >= 8 ->
    State = apply(rabbit_fifo:which_module(Version), init, [Config]),
    record(Head#{index := 0, term := null, time := Time, version := Version}, term_to_binary(State));
initial(_, _) -> [].

%% Returns the head for a replica as it is now, or `none` until its cluster has finished the upgrade to RabbitMQ 4.3.
%% `replicas` has the ids of all its queue's replicas, and so tells it from a queue that had the name before.
present(Name) ->
    {Resource, Place} = rmqcluster_ra:inside(Name, answer_ms(), fun(_, #{machine_state := Machine} = Server, _) ->
        {rmqcluster_fifo:resource(Machine), place(Server)}
    end),
    {ok, Queue} = rabbit_amqqueue:lookup(Resource),
    {resource, VHost, queue, QueueName} = Resource,
    case {amqqueue:get_type_state(Queue), Place} of
        {#{nodes := #{} = UIds}, #{version := Version, replica := UId}} when Version >= 8 ->
            UId = map_get(node(), UIds),
            Place#{vhost => VHost, name => QueueName, replicas => maps:values(UIds)};
        _ -> none
    end.

place(#{machine_state := Machine, last_applied := Applied} = Server) ->
    #{replica => ra_server:uid(Server), index => Applied, term => rmqcluster_ra:applied_term(Server),
        time => rmqcluster_fifo:last_command_time(Machine), version => rmqcluster_ra:machine_version(Server)}.

record(Head, State) ->
    Compressed = case State of <<>> -> <<>>; _ -> deflated(State) end,
    Encoded = term_to_binary(Head#{checksum => erlang:crc32(Compressed), bytes => byte_size(State)}),
    <<(erlang:crc32(Encoded)):32, (byte_size(Encoded)):32, (byte_size(Compressed)):32, Encoded/binary,
        Compressed/binary>>.

deflated(Data) ->
    Stream = zlib:open(),
    ok = zlib:deflateInit(Stream, best_speed),
    try iolist_to_binary(zlib:deflate(Stream, Data, finish)) after zlib:close(Stream) end.

%% Returns the heads in an open file of the queues with this name, each with the `offset` of its record.
heads(File, Name) -> heads(File, Name, 0).

heads(File, Name, Offset) ->
    case head(File, Offset) of
        {#{name := Name} = Head, _, End} -> [Head#{offset => Offset} | heads(File, Name, End)];
        {_, _, End} -> heads(File, Name, End);
        none -> []
    end.

%% Returns {Head, Start, End} with the place of the record's state. Head is `damaged` if its checksum is wrong.
head(File, Offset) ->
    case file:pread(File, Offset, 12) of
        {ok, <<Checksum:32, HeadSize:32, StateSize:32>>} when 0 < HeadSize, HeadSize < 65536 ->
            Start = Offset + 12 + HeadSize,
            Encoded = case file:pread(File, Offset + 12, HeadSize) of {ok, Read} -> Read; _ -> <<>> end,
            Head = case erlang:crc32(Encoded) of Checksum -> binary_to_term(Encoded); _ -> damaged end,
            {Head, Start, Start + StateSize};
        _ -> none
    end.

%% Returns {Head, State} for the record at this offset of an open file. Fails if that is damaged.
state(File, Offset) ->
    {#{checksum := Checksum} = Head, Start, End} = head(File, Offset),
    {ok, Compressed} = file:pread(File, Start, End - Start),
    Checksum = erlang:crc32(Compressed),
    {Head, binary_to_term(zlib:uncompress(Compressed))}.
