%% Reads a write-ahead log of Ra, whose format broker/node/wal_entries.py describes.
%%
%% A *run* is some consecutive entries of one replica and term, within a few megabytes of the file. A damaged entry is
%% in no run. A run also tells whether it begins with a new leader's first entry, and whether it ends with the deletion
%% of its queue.
-module(rmqcluster_replay_wal).
-export([runs/2, fold_run/4]).

block_bytes() -> 4 * 1024 * 1024.

%% Returns the runs of these replicas in an open file, each replica's in the order in which they were written.
runs(File, Replicas) ->
    {ok, Size} = file:position(File, eof),
    Start = case file:pread(File, 0, 5) of {ok, <<"RAWA", 1>>} -> 5; _ -> Size end,
    Add = fun(Writer, Name, Place, Record, {Open, Closed} = Found) ->
        case Open of
            #{Writer := Run} -> add(Run, Place, Record, Open, Closed);
            _ when Name =:= none -> Found;
            _ ->
                case lists:member(Name, Replicas) of
                    true -> add(#{writer => Writer, replica => binary:copy(Name)}, Place, Record, Open, Closed);
                    false -> Found
                end
        end
    end,
    {Open, Closed} = fold(File, Start, Size, block_bytes(), Add, {#{}, []}),
    [Run || #{first := _} = Run <- lists:reverse(Closed, maps:values(Open))].

add(#{writer := Writer} = Run, {Start, End}, Record, Open, Closed) ->
    RunBytes = block_bytes(),
    case {verified(Record), Run} of
        {damaged, _} -> {Open#{Writer => maps:with([writer, replica], Run)}, [Run | Closed]};
        {{Index, Term, Data}, #{term := Term, last := Last, start := RunStart, is_deletion := false}}
                when Index =:= Last + 1, End - RunStart =< RunBytes ->
            {Open#{Writer := Run#{last := Index, 'end' := End, is_deletion := is_deletion(Data)}}, Closed};
        {{Index, Term, Data}, _} ->
            New = Run#{term => Term, first => Index, last => Index, start => Start, 'end' => End,
                begins_term => is_noop(Data), is_deletion => is_deletion(Data)},
            {Open#{Writer => New}, [Run | Closed]}
    end.

%% These look at the tag of an entry's tuple, without decoding it.
is_noop(<<131, 104, _, 119, 4, "noop", _/binary>>) -> true;
is_noop(_) -> false.

is_deletion(<<131, 104, _, 119, 11, "$ra_cluster", _/binary>>) -> true;
is_deletion(_) -> false.

%% The checksum is 0 if the operator has turned checksums off.
verified({Checksum, <<Index:64, Term:64, Data/binary>> = Checked}) ->
    case Checksum =:= 0 orelse erlang:adler32(Checked) =:= Checksum of
        true when Data =/= <<>> -> {Index, Term, Data};
        _ -> damaged
    end.

%% Calls Fun(Index, Term, EncodedEntry, Acc) for the entries of a run from its `first` to its `last`.
fold_run(File, Run, Fun, Acc) ->
    #{<<"writer">> := Wanted, <<"start">> := Start, <<"end">> := End, <<"first">> := First, <<"last">> := Last} = Run,
    Take = fun
        (Writer, _, _, {_, <<Next:64, _/binary>>} = Record, {Next, Taken}) when Writer =:= Wanted, Next =< Last ->
            case verified(Record) of
                {Index, Term, Data} -> {Next + 1, Fun(Index, Term, Data, Taken)};
                damaged -> {Next, Taken}
            end;
        (_, _, _, _, Unchanged) -> Unchanged
    end,
    case fold(File, Start, End, block_bytes(), Take, {First, Acc}) of
        {After, Result} when After > Last -> Result;
        _ -> rmqcluster_backup:fail("a file of its replay log has changed while it was read", [])
    end.

%% Calls Fun(Writer, Name, {Start, End}, {Checksum, Checked}, Acc) for each whole record between two offsets. Name is
%% that of the replica in its first record, and otherwise `none`.
fold(_, Offset, End, _, _, Acc) when Offset >= End -> Acc;
fold(File, Offset, End, Bytes, Fun, Acc) ->
    rmqcluster_backup:keep_alive(),
    Wanted = min(Bytes, End - Offset),
    Block = case file:pread(File, Offset, Wanted) of {ok, Read} -> Read; _ -> <<>> end,
    case records(Block, Offset, Fun, Acc) of
        {Offset, Needed, _} when Needed > End - Offset; byte_size(Block) < Wanted -> Acc;
        {Next, Needed, Folded} -> fold(File, Next, End, max(Needed, block_bytes()), Fun, Folded)
    end.

%% Returns {Offset, Bytes, Acc}: the first record that is not whole in the block, and at least how large that is.
records(<<_:1, 1:1, Writer:22, Checksum:32, Size:32, Checked:(16 + Size)/binary, Rest/binary>>, At, Fun, Acc) ->
    End = At + 27 + Size,
    records(Rest, End, Fun, Fun(Writer, none, {At, End}, {Checksum, Checked}, Acc));
records(<<_:1, 0:1, Writer:22, Length:16, Name:Length/binary, Checksum:32, Size:32, Checked:(16 + Size)/binary,
        Rest/binary>>, At, Fun, Acc) ->
    End = At + 29 + Length + Size,
    records(Rest, End, Fun, Fun(Writer, Name, {At, End}, {Checksum, Checked}, Acc));
records(<<_:1, 1:1, _:22, _:32, Size:32, _/binary>>, At, _, Acc) -> {At, 27 + Size, Acc};
records(<<_:1, 0:1, _:22, Length:16, _:Length/binary, _:32, Size:32, _/binary>>, At, _, Acc) ->
    {At, 29 + Length + Size, Acc};
records(Rest, At, _, Acc) -> {At, byte_size(Rest) + 1, Acc}.
