%% Reads how far a broker is from its memory and disk alarms. This is the only module that asks RabbitMQ's monitors.
%% The replay log counts as free space, since it gives way long before the alarm.
-module(rmqcluster_limits).
-export([gauges/0, memory_limit/0, memory/2, disk/2, replay_bytes/2, alarms/0]).

%% Returns this broker's `disk_free`, `disk_limit`, `memory_used` and `memory_limit` in bytes. An unknown one is null.
gauges() ->
    #{disk_free => bytes(fun() -> rabbit_disk_monitor:get_disk_free() + replay_bytes(node(), infinity) end),
      disk_limit => bytes(fun rabbit_disk_monitor:get_disk_free_limit/0),
      memory_used => bytes(fun vm_memory_monitor:get_process_memory/0),
      memory_limit => bytes(fun memory_limit/0)}.

bytes(Read) -> try trunc(Read()) catch _:_ -> null end.

%% Returns the memory at which this broker raises its alarm. It fails early in a boot.
memory_limit() -> vm_memory_monitor:get_memory_limit().

%% Returns a member's {UsedBytes, LimitBytes}, where the limit is an atom if it has none. Fails if it does not answer.
memory(Node, TimeoutMs) -> erpc:call(Node, vm_memory_monitor, get_memory_use, [bytes], TimeoutMs).

%% Returns a member's {FreeBytes, LimitBytes}. Fails if it does not answer.
%% The result is `unknown` if the member cannot measure its disk, and it then has no disk alarm either.
disk(Node, TimeoutMs) ->
    case erpc:call(Node, rabbit_disk_monitor, get_disk_free, [], TimeoutMs) of
        Free when is_number(Free) ->
            {Free + replay_bytes(Node, TimeoutMs), erpc:call(Node, rabbit_disk_monitor, get_disk_free_limit, [], TimeoutMs)};
        _ -> unknown
    end.

%% Returns the room that a member's replay log takes, as its supervisor has last said.
replay_bytes(Node, TimeoutMs) -> erpc:call(Node, persistent_term, get, ['rmqcluster_replay_bytes', 0], TimeoutMs).

%% Returns {Resource, Node} for each memory or disk alarm in the cluster.
alarms() -> [{Resource, Node} || {{resource_limit, Resource, Node}, _} <- rabbit_alarm:get_alarms()].
