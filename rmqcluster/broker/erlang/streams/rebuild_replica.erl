%% Replaces this broker's replica of a stream with a new one. Returns #{kept => Directory}, where the old files are
%% kept, or #{error => Text}.
%%
%% There are three steps:
%% 1. Hard-link the replica's files into `kept-replicas`, so that their data survives step 2.
%% 2. Remove the replica from the stream, upon which RabbitMQ deletes the original files. Merely emptying its directory
%%    would let the replica take part in an election with an empty log.
%% 3. Add a new replica on this broker, which copies the stream from the leader.
%%
%% If this function is interrupted, the rebuild is completed by the next try, or by the lease holder, which adds missing
%% replicas by itself.
fun(VHost, Name) ->
    Resource = rabbit_misc:r(VHost, queue, Name),
    ReadState = fun() -> {ok, Queue} = rabbit_amqqueue:lookup(Resource), amqqueue:get_type_state(Queue) end,
    EndsAt = erlang:monotonic_time(second) + 60,
    %% Waits until IsDone returns true. Fails with Failure at the deadline, which all waits share.
    Await = fun Again(IsDone, Failure) ->
        IsDone() orelse begin
            erlang:monotonic_time(second) < EndsAt orelse error(Failure),
            timer:sleep(250),
            Again(IsDone, Failure)
        end
    end,
    %% Keeps a file as a hard link or, where that is impossible, as a copy.
    Keep = fun(From, To) ->
        case file:make_link(From, To) of
            ok -> ok;
            {error, enoent} -> ok;
            {error, _} -> {ok, _} = file:copy(From, To)
        end
    end,
    try
        ready = rabbit_boot_state:get(),
        false = rabbit_maintenance:is_being_drained_local_read(node()),
        #{name := Id} = ReadState(),
        Directory = osiris_log:directory(#{name => Id}),
        %% The time alone could be that of an earlier try. A copy onto its links would empty the replica's own files.
        Try = lists:concat([os:system_time(second), "-", rand:uniform(1 bsl 40)]),
        Kept = filename:join([filename:dirname(filename:dirname(Directory)), "kept-replicas", Try, Id]),
        ok = filelib:ensure_dir(filename:join(Kept, "file")),
        {ok, Files} = file:list_dir(Directory),
        lists:foreach(fun(File) -> Keep(filename:join(Directory, File), filename:join(Kept, File)) end, Files),
        ok = rabbit_stream_queue:delete_replica(VHost, Name, node()),
        %% Wait until all other replicas run again: the coordinator may lose track of one that is still starting when
        %% the next election begins.
        RunsWithoutMe = fun() ->
            {ok, Members} = rabbit_stream_coordinator:members(Id),
            not lists:member(node(), maps:keys(Members) ++ maps:get(nodes, ReadState()))
                andalso lists:all(fun({Pid, _}) -> is_pid(Pid) end, maps:values(Members))
        end,
        Await(RunsWithoutMe, replica_not_removed),
        Await(fun() -> rabbit_stream_queue:add_replica(VHost, Name, node()) =:= ok end, replica_not_added),
        #{kept => Kept}
    catch _:Reason -> #{error => unicode:characters_to_binary(io_lib:format("~0tP", [Reason, 10]))}
    end
end.
