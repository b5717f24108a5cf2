%% Takes one of this broker's Ra servers out of its Raft group, and sets its files aside. The files may go only once the
%% group has committed the removal: it then has every confirmed message, and no longer counts that server's vote.
-module(rmqcluster_removal).
-export([standing/2, leave/2, kept_directory/0, set_aside/1]).

answer_ms() -> 3000.
leaving_ms() -> 5000.
poll_ms() -> 20.

%% Asks the servers Group whether they count Server. Returns {member, Leader} or `outsider`, and fails if it is unsure.
standing({Name, _} = Server, Group) ->
    {ok, Members, Leader} = ra:members(Group, answer_ms()),
    case lists:member(Server, Members) of
        true -> {member, Leader};
        false ->
            %% A leader looks at a change of members only once the last one is committed. This one changes nothing.
            {error, not_member} = ra:remove_member(Leader, {Name, 'nobody@nowhere'}, answer_ms()),
            %% A deposed leader would have answered the same, but it cannot get a majority for this query.
            {ok, _, Leader} = ra:consistent_query(Leader, {erlang, is_map, []}, answer_ms()),
            {ok, Members, Leader} = ra:members(Leader, answer_ms()),
            outsider
    end.

%% Has the servers Others remove Server, which must not run. Fails unless they commit that in time, or have done so.
leave(Server, Others) -> leave(Server, Others, erlang:monotonic_time(millisecond) + leaving_ms()).

leave({Name, _} = Server, Others, Until) ->
    undefined = whereis(Name),
    Answer = ra:remove_member(Others, Server, leaving_ms()),
    case catch standing(Server, Others) of
        outsider -> ok;
        _ ->
            erlang:monotonic_time(millisecond) < Until orelse error({removal_not_committed, Answer}),
            timer:sleep(poll_ms()),
            leave(Server, Others, Until)
    end.

%% Returns the directory for the files of removed replicas, after making it.
kept_directory() ->
    DataDirectory = case erlang:function_exported(rabbit, data_dir, 0) of
        true -> rabbit:data_dir();
        false -> rabbit_mnesia:dir()
    end,
    Directory = filename:join(DataDirectory, "kept-replicas"),
    ok = filelib:ensure_dir(filename:join(Directory, "replica")),
    Directory.

%% Moves the files of a stopped replica of a quorum queue there. Returns their new path, or null if it has none, as
%% when an earlier try has moved them.
set_aside(undefined) -> null;
set_aside(UId) ->
    Destination = filename:join(kept_directory(), UId),
    case file:rename(ra_env:server_data_dir(quorum_queues, UId), Destination) of
        ok ->
            logger:notice("rmqcluster moved a replica that its queue does not count to ~ts", [Destination]),
            Destination;
        {error, enoent} -> null
    end.
