%% Marks this broker as being in maintenance.
%% Unlike RabbitMQ's drain, this leaves its replicas running: if a queue has two, removing one needs the votes of both.
fun() ->
    rabbit_maintenance:mark_as_being_drained(),
    null
end.
