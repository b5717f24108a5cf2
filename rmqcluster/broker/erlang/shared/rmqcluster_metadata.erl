%% Tells where RabbitMQ keeps its metadata, and who the members are, in the same way on every series.
-module(rmqcluster_metadata).
-export([is_khepri/0, catch_up/1, members/0, running/0, serves/0]).

poll_ms() -> 10.

%% Tells whether the metadata is in Khepri, and not in Mnesia.
is_khepri() -> try rabbit_khepri:is_enabled() catch error:undef -> false end.

%% Waits until this member's copy of Khepri is up to date, and fails if that takes too long. With Mnesia it does nothing.
%% Reads from Khepri are local, and could otherwise miss what another member has just written.
catch_up(TimeoutMs) ->
    case is_khepri() of
        true -> fence(rabbit_khepri:get_store_id(), TimeoutMs);
        false -> ok
    end.

fence(Store, TimeoutMs) ->
    try ok = khepri:fence(Store, TimeoutMs)
    catch error:undef ->  % RabbitMQ 3.13 has no khepri:fence/2.
        Until = erlang:monotonic_time(millisecond) + TimeoutMs,
        {ok, _, Leader} = ra:consistent_query({Store, node()}, {erlang, is_tuple, []}, TimeoutMs),
        await_index({Store, node()}, applied_index(Leader, TimeoutMs), Until)
    end.

await_index(Server, Goal, Until) ->
    LeftMs = Until - erlang:monotonic_time(millisecond),
    LeftMs > 0 orelse error(timeout),
    case applied_index(Server, LeftMs) >= Goal of
        true -> ok;
        false -> timer:sleep(poll_ms()), await_index(Server, Goal, Until)
    end.

applied_index(Server, TimeoutMs) ->
    {ok, {{Index, _}, _}, _} = ra:local_query(Server, {erlang, is_tuple, []}, TimeoutMs),
    Index.

%% Returns all members of the cluster, whether they run or not.
members() -> try rabbit_nodes:list_members() catch error:undef -> rabbit_nodes:all() end.

%% Returns the members on which RabbitMQ runs. It asks all of them, so a silent one delays the answer.
running() -> try rabbit_nodes:list_running() catch error:undef -> rabbit_nodes:all_running() end.

%% Tells whether this member has booted, and is not drained.
serves() -> rabbit_boot_state:get() =:= ready andalso not rabbit_maintenance:is_being_drained_local_read(node()).
