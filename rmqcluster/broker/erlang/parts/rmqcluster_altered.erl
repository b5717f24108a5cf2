%% Remembers which replicas on this broker are *altered*: an entry in their files has failed its checksum, or is gone.
%%
%% A backup reads each entry only once, so the mark is a file, which outlasts a restart. It never applies to a replica
%% that was made anew. A quorum queue's is named after its replica's id, and a stream's is deleted with its directory.
-module(rmqcluster_altered).
-export([mark_replica/2, forget_replica/1, replicas/0, mark_stream/2, stream_mark/0, stream_offset/1]).

stream_mark() -> "rmqcluster-altered".

%% One directory has them all, since an inspection must not look into those of thousands of queues.
directory() -> filename:join(rabbit:data_dir(), "altered-replicas").

mark_replica(UId, Index) -> write(filename:join(directory(), UId), Index).

forget_replica(UId) -> catch file:delete(filename:join(directory(), UId)).

%% Returns the index of an altered entry for the id of each marked replica of a quorum queue.
replicas() ->
    maps:from_list([{unicode:characters_to_binary(UId), Index} || {ok, UIds} <- [catch prim_file:list_dir(directory())],
        UId <- UIds, Index <- read(filename:join(directory(), UId))]).

mark_stream(Id, Offset) -> write(filename:join(osiris_log:directory(#{name => Id}), stream_mark()), Offset).

%% Returns [Offset] if the stream's replica in this directory is marked, and retention has not removed that entry.
stream_offset(Directory) ->
    [Offset || Offset <- read(filename:join(Directory, stream_mark())), {ok, Files} <- [prim_file:list_dir(Directory)],
        lists:any(fun(File) -> filename:extension(File) =:= ".index" andalso first_offset(File) =< Offset end, Files)].

first_offset(File) -> list_to_integer(filename:rootname(File)).

%% A disk that refuses the mark must not cost the backup, which has the entry from another replica.
write(Path, Position) ->
    logger:warning("rmqcluster found the entry ~b of a replica damaged, and marks that in ~ts", [Position, Path]),
    _ = filelib:ensure_dir(Path),
    _ = file:write_file(Path, integer_to_binary(Position), [raw, sync]),
    ok.

read(Path) ->
    [Position || {ok, Text} <- [prim_file:read_file(Path)], {Position, <<>>} <- [string:to_integer(Text)],
        is_integer(Position)].
