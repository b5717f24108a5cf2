%% Marks this broker as being in maintenance.
%% Unlike a drain, this leaves the replicas running: of two, each is needed to remove the other.
fun() ->
    rabbit_maintenance:mark_as_being_drained(),
    null
end.
