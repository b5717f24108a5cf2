%% Returns a checksum of everything that export.erl reads, at a small fraction of the cost of an export.
%% It also changes with what an export leaves out, such as exclusive queues and the leaders of queues.
%% The backup service's record does not count, since it changes several times a minute.
fun() ->
    true = is_pid(whereis(rabbit)),
    base64:encode(erlang:md5(term_to_binary([
        rabbit_amqqueue:list(), rabbit_exchange:list(), rabbit_binding:list_explicit(),
        erlang:function_exported(rabbit_amqqueue, list_durable, 0) andalso rabbit_amqqueue:list_durable(),
        rabbit_runtime_parameters:list(),
        [Row || Row <- rabbit_runtime_parameters:list_global(), not lists:member({name, rmqcluster_points}, Row)],
        rabbit_definitions:list_users(), rabbit_definitions:list_vhosts(), rabbit_definitions:list_permissions(),
        rabbit_definitions:list_policies(), rabbit_definitions:list_topic_permissions()])))
end.
