%% Counts the messages that would not outlast the restart of their member.
-module(rmqcluster_transient).
-export([on_nodes/2, local/0]).

%% Maps those of Nodes that answer in time to their counts.
on_nodes(Nodes, TimeoutMs) -> rmqcluster_code:answers(Nodes, rmqcluster_transient, local, [], TimeoutMs).

%% Returns this node's classic queues with such messages, and how many those are.
%% Exclusive queues are left out, since they end with their connections.
local() ->
    [#{vhost => VHost, queue => Name, messages => Transient}
     || Queue <- rmqcluster_queue_records:of_type(rabbit_classic_queue),
        amqqueue:qnode(Queue) =:= node(),
        amqqueue:get_exclusive_owner(Queue) =:= none,
        {resource, VHost, queue, Name} <- [amqqueue:get_name(Queue)],
        Transient <- [count(Queue)],
        Transient > 0].

%% A queue that has just been deleted, or has crashed, holds nothing in memory.
count(Queue) ->
    Ask = fun() -> maps:from_list(rabbit_amqqueue:info(Queue, [messages, messages_persistent])) end,
    case rabbit_misc:with_exit_handler(fun() -> #{} end, Ask) of
        #{messages := All, messages_persistent := Persistent} when is_integer(All) -> All - Persistent;
        _ -> 0
    end.
