%% A job of the janitor: slows down the replicas that are catching up, while this broker cannot flush what they receive.
%%
%% Ra acknowledges an entry once it is in the write-ahead log, and keeps it in memory until its segment writer has
%% flushed that log. Nothing limits how many full logs wait for that writer. So a fast copy would raise the memory
%% alarm, which blocks all publishers but not the copy.
%%
%% Only a replica that lacks committed entries is paused, so its queue has been confirming without it. It handles its
%% mailbox between two pauses, and thus still answers and votes.
-module(rmqcluster_janitor_intake).
-export([watch/0]).

poll_ms() -> 250.
pause_ms() -> 1000.
recheck_ms() -> 50.

watch() ->
    case is_flush_behind() of
        true -> pause(try catching_up() catch _:_ -> [] end, erlang:monotonic_time(millisecond) + pause_ms());
        false -> timer:sleep(poll_ms())
    end,
    watch().

%% Pauses these replicas, and returns when that is over. Each one waits by itself, so none depends on being resumed.
pause(Pids, Until) ->
    rmqcluster_janitor:run_in(Pids, fun(State) -> await_flush(Until), State end),
    await_flush(Until).

await_flush(Until) ->
    case erlang:monotonic_time(millisecond) < Until andalso is_flush_behind() of
        true -> timer:sleep(recheck_ms()), await_flush(Until);
        false -> ok
    end.

%% Tells whether a full log is waiting while the segment writer is busy.
is_flush_behind() ->
    try
        #{names := #{segment_writer := Writer}} = ra_system:fetch(quorum_queues),
        {messages, Requests} = process_info(whereis(Writer), messages),
        [Log || {'$gen_cast', {mem_tables, _, Log}} <- Requests] =/= []
    catch _:_ -> false
    end.

%% Returns the processes of the replicas that lack committed entries.
catching_up() ->
    [Pid || {Name, Pid} <- rmqcluster_janitor:replicas(), is_catching_up(ra:key_metrics({Name, node()}))].

is_catching_up(#{state := receive_snapshot}) -> true;
is_catching_up(#{state := follower, commit_index := Committed, last_index := Last}) -> Committed > Last;
is_catching_up(_) -> false.
