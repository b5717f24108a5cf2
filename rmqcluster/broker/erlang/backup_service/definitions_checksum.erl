%% Returns a checksum of the definitions and the replicas that a backup holds, at a small fraction of an export's cost.
%% It ignores what changes all the time, and is in no backup: exclusive queues with their bindings, the leaders of
%% queues, and the global parameter Record.
fun(Record) ->
    true = is_pid(whereis(rabbit)),
    {Shared, Exclusive} = lists:partition(
        fun(Q) -> amqqueue:get_exclusive_owner(Q) =:= none end, rabbit_amqqueue:list()),
    IsExclusive = maps:from_list([{amqqueue:get_name(Q), true} || Q <- Exclusive]),
    Replicas = fun(#{nodes := Nodes}) -> Nodes; (_) -> [] end,
    base64:encode(erlang:md5(term_to_binary([
        lists:sort([{amqqueue:get_name(Q), amqqueue:get_type(Q), amqqueue:is_durable(Q), amqqueue:is_auto_delete(Q),
            amqqueue:get_arguments(Q), Replicas(amqqueue:get_type_state(Q))} || Q <- Shared]),
        lists:sort([B || B <- rabbit_binding:list_explicit(), not is_map_key(element(4, B), IsExclusive)]),
        lists:sort(rabbit_exchange:list()), rabbit_runtime_parameters:list(),
        [Row || Row <- rabbit_runtime_parameters:list_global(), not lists:member({name, Record}, Row)],
        rabbit_definitions:list_users(), rabbit_definitions:list_vhosts(), rabbit_definitions:list_permissions(),
        rabbit_definitions:list_policies(), rabbit_definitions:list_topic_permissions()])))
end.
