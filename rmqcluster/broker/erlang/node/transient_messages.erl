%% Returns this node's classic queues with messages that would not outlast its restart, and how many those are.
%% Exclusive queues are left out, since they end with their connections.
fun() ->
    %% A queue that has just been deleted, or has crashed, holds nothing in memory.
    Count = fun(Q) ->
        Ask = fun() -> maps:from_list(rabbit_amqqueue:info(Q, [messages, messages_persistent])) end,
        case rabbit_misc:with_exit_handler(fun() -> #{} end, Ask) of
            #{messages := All, messages_persistent := Persistent} when is_integer(All) -> All - Persistent;
            _ -> 0
        end
    end,
    [#{vhost => VHost, queue => Name, messages => Transient}
        || Q <- rabbit_amqqueue:list(),
        amqqueue:get_type(Q) =:= rabbit_classic_queue,
        amqqueue:qnode(Q) =:= node(),
        amqqueue:get_exclusive_owner(Q) =:= none,
        {resource, VHost, queue, Name} <- [amqqueue:get_name(Q)],
        Transient <- [Count(Q)],
        Transient > 0]
end.
