%% Remembers which replicas on this broker are *altered*: an entry in their files has failed its checksum, or is gone.
%%
%% A backup reads each entry only once, so the mark is a file, which outlasts a restart. It never applies to a replica
%% that was made anew. A quorum queue's is named after its replica's id, and a stream's is deleted with its directory.
%% A mark that the disk refuses is kept in memory, and tried again whenever the marks are read.
-module(rmqcluster_altered).
-export([mark_replica/2, forget_replica/1, replicas/0, mark_stream/2, forget_stream/1, stream_mark/0, stream_offset/1,
    unwritten/0]).

stream_mark() -> "rmqcluster-altered".

%% One directory has them all, since an inspection must not look into those of thousands of queues.
directory() -> filename:join(rabbit:data_dir(), "altered-replicas").

%% A mark's path is a binary, so that it can be compared.
path(Directory, Name) -> unicode:characters_to_binary(filename:join(Directory, Name)).

stream_path(Id) -> path(osiris_log:directory(#{name => Id}), stream_mark()).

mark_replica(UId, Index) -> mark(path(directory(), UId), Index).

forget_replica(UId) -> catch forget(path(directory(), UId)).

%% Returns the index of an altered entry for the id of each marked replica of a quorum queue.
replicas() ->
    Unwritten = [Path || Path <- unwritten(), not is_of_stream(Path)],
    Written = [path(directory(), UId) || {ok, UIds} <- [catch prim_file:list_dir(directory())], UId <- UIds],
    maps:from_list([{filename:basename(Path), Index} || Path <- Unwritten ++ Written, Index <- read(Path)]).

mark_stream(Id, Offset) -> mark(stream_path(Id), Offset).

forget_stream(Id) -> forget(stream_path(Id)).

%% Returns [Offset] if the stream's replica in this directory is marked, and retention has not removed that entry.
stream_offset(Directory) ->
    [Offset || Offset <- read(path(Directory, stream_mark())), {ok, Files} <- [prim_file:list_dir(Directory)],
        lists:any(fun(File) -> filename:extension(File) =:= ".index" andalso first_offset(File) =< Offset end, Files)].

first_offset(File) -> list_to_integer(filename:rootname(File)).

%% Tries to write the marks that are only in memory, and returns the paths of those that still are.
unwritten() ->
    [Path || {{'rmqcluster_unwritten_mark', Path}, Position} <- persistent_term:get(), not write(Path, Position)].

key(Path) -> {'rmqcluster_unwritten_mark', Path}.

is_of_stream(Path) -> filename:basename(Path) =:= list_to_binary(stream_mark()).

%% A disk that refuses the mark must not cost the backup, which has the entry from another replica.
mark(Path, Position) ->
    logger:warning("rmqcluster found the entry ~b of a replica damaged, and marks that in ~ts", [Position, Path]),
    write(Path, Position) orelse persistent_term:put(key(Path), Position),
    ok.

%% Returns whether the mark need not be kept in memory: it is on disk, or its stream's replica is gone.
write(Path, Position) ->
    _ = is_of_stream(Path) orelse filelib:ensure_dir(Path),
    Result = file:write_file(Path, integer_to_binary(Position), [raw, sync]),
    IsDone = Result =:= ok orelse Result =:= {error, enoent} andalso is_of_stream(Path),
    _ = IsDone andalso persistent_term:erase(key(Path)),
    IsDone.

forget(Path) ->
    _ = persistent_term:erase(key(Path)),
    file:delete(Path).

read(Path) ->
    case persistent_term:get(key(Path), none) of
        none ->
            [Position || {ok, Text} <- [prim_file:read_file(Path)], {Position, <<>>} <- [string:to_integer(Text)],
                is_integer(Position)];
        Position -> [Position]
    end.
