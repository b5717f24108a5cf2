%% Asks the members for the figures that the management API has only in its statistics.
-module(rmqcluster_alarm_limits).
-export([of_members/1]).

%% Maps each member that answers in time to its free disk space and the limits of its alarms, under the API's names.
of_members(TimeoutMs) ->
    Gauges = rmqcluster_code:answers(rmqcluster_metadata:members(), rmqcluster_limits, gauges, [], TimeoutMs),
    maps:map(fun(_, OfMember) -> row(OfMember) end, Gauges).

%% A broker whose monitors do not run has no limits yet, and gives no figures.
row(#{memory_limit := null, disk_limit := null}) -> #{};
row(#{memory_limit := MemoryLimit, disk_free := DiskFree, disk_limit := DiskLimit}) ->
    #{mem_limit => MemoryLimit, disk_free => DiskFree, disk_free_limit => DiskLimit}.
