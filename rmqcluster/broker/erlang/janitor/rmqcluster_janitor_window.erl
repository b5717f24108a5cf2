%% A job of the janitor: limits in bytes how far the leader of a deep quorum queue sends ahead of a follower.
%%
%% Ra's own window is 4,096 entries of any size: 256 MiB with messages of 64 KiB. A member that catches up holds that
%% much in memory for each queue, and on a slow link all other traffic between the two brokers waits behind it. A
%% smaller window for all queues would slow down small messages. So this job sizes each replica's window by the messages
%% that it holds. Followers get theirs too, since they may be elected in the middle of a copy.
%%
%% The window is only flow control, and is not stored. Ra can change it only by restarting a replica, so it is set in
%% the replica's state.
-module(rmqcluster_janitor_window).
-export([watch/0]).

poll_ms() -> 5000.
deep_bytes() -> 16 * 1024 * 1024.
window_bytes() -> 4 * 1024 * 1024.
entries_min() -> 4.

%% The positions of `server_state` in the record of ra_server_proc, and of `max_pipeline_count` in that of ra_server.
server_field() -> 3.
window_field() -> 13.

%% Resizes the windows of this broker's replicas as their queues change.
watch() -> watch(#{}).

%% Idle replicas are not woken, and one that hangs gets no pile of requests.
watch(Before) ->
    Positions = try positions() catch _:_ -> Before end,
    resize([Pid || {Pid, Position} <- maps:to_list(Positions), maps:get(Pid, Before, none) =/= Position]),
    timer:sleep(poll_ms()),
    watch(Positions).

%% Maps the process of each replica to the last index that it has applied.
positions() ->
    maps:from_list([{Pid, ra_counters:counters({Name, node()}, [last_applied])}
        || {Name, Pid} <- rmqcluster_janitor:replicas()]).

resize(Pids) -> rmqcluster_janitor:run_in(Pids, fun resized/1).

%% Runs in the replica's process. If it fails, as it does on records of another layout, `sys` keeps the old state.
resized({RaftState, Data} = State) ->
    #{cfg := Config} = Server = element(server_field(), Data),
    #{max_pipeline_count := Current, system_config := System, machine := Queue} = ra_server:overview(Server),
    case entries(Queue, maps:get(default_max_pipeline_count, System)) of
        Current -> State;
        Entries ->
            Resized = Server#{cfg := setelement(window_field(), Config, Entries)},
            %% Ra's overview names the fields, which proves that the right one was set.
            #{max_pipeline_count := Entries} = ra_server:overview(Resized),
            {RaftState, setelement(server_field(), Data, Resized)}
    end.

%% Returns the window for a queue, in entries.
entries(#{num_messages := Count, enqueue_message_bytes := Ready, checkout_message_bytes := Unacknowledged}, Default) ->
    Bytes = Ready + Unacknowledged,
    case Bytes >= deep_bytes() of
        true -> min(Default, max(entries_min(), window_bytes() * Count div Bytes));
        false -> Default
    end.
