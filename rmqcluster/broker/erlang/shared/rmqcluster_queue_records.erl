%% Lists and reads the records of the cluster's queues. This is the only module that knows which of RabbitMQ's lists has
%% which.
%%
%% A classic queue is *down* if it was stopped with its member. Mnesia then has it only among the durable queues.
-module(rmqcluster_queue_records).
-export([all/0, up/0, up/1, down/1, of_type/1, replicated/0, led_here/0, current/1]).
-export([fetch/2, names/1, label/1, replica_nodes/1, setting/2, has_length_limit/1]).

%% Returns every queue, whether it is up or down. It reads only this member's copy of the metadata, and asks nobody.
all() ->
    case rmqcluster_metadata:is_khepri() of
        true -> listed();
        false ->
            Queues = ets:tab2list(rabbit_durable_queue) ++ listed(),
            maps:values(maps:from_list([{amqqueue:get_name(Queue), Queue} || Queue <- Queues]))
    end.

listed() -> try rabbit_db_queue:get_all() catch error:undef -> rabbit_amqqueue:list() end.

%% Returns the queues that are not down. RabbitMQ asks all members whether they run, so a silent one delays the answer.
up() -> rabbit_amqqueue:list().
up(VHost) -> rabbit_amqqueue:list(VHost).

%% Returns a virtual host's durable queues that are down. Each call reads the queues of all virtual hosts.
down(VHost) -> rabbit_amqqueue:list_down(VHost).

%% Returns the queues that are up and of this type, such as `rabbit_quorum_queue`.
of_type(Type) -> [Queue || Queue <- up(), amqqueue:get_type(Queue) =:= Type].

%% Returns the quorum queues and streams, without reading the records of the other queues.
replicated() -> lists:flatmap(fun rabbit_amqqueue:list_by_type/1, [rabbit_quorum_queue, rabbit_stream_queue]).

%% Returns the quorum queues whose records name this member as their leader.
led_here() -> rabbit_amqqueue:list_local_leaders().

%% Returns {IsCurrent, Queues}. They are taken from Khepri itself, because a member's cache of it may lack a queue.
%% IsCurrent is false if this member cannot catch up with the others in time, so that it may not know the newest queues.
current(TimeoutMs) ->
    case rmqcluster_metadata:is_khepri() of
        true ->
            IsCurrent = (catch rmqcluster_metadata:catch_up(TimeoutMs)) =:= ok,
            Any = {if_name_matches, any, undefined},
            try khepri:get_many(rabbit_khepri:get_store_id(), rabbit_db_queue:khepri_queue_path(Any, Any),
                                #{favor => low_latency}) of
                {ok, Found} -> {IsCurrent, [Queue || Queue <- maps:values(Found), is_tuple(Queue)]};
                _ -> {false, up()}
            catch error:undef -> {IsCurrent, up()}  % Its paths were different before RabbitMQ 4.0.
            end;
        false -> {true, up()}
    end.

%% Returns the record of one queue, and fails if there is none.
fetch(VHost, Name) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    Queue.

%% Returns [VHost, Name].
names(Queue) ->
    {resource, VHost, queue, Name} = amqqueue:get_name(Queue),
    [VHost, Name].

%% Returns the virtual host and the name in one text, as `QueueFacts.label` does.
label(Queue) -> iolist_to_binary(lists:join(" ", names(Queue))).

%% Returns the value of a policy's key for this queue, whose own argument comes first, or `undefined`.
setting(Key, Queue) -> rabbit_queue_type_util:args_policy_lookup(Key, fun(_, Argument) -> Argument end, Queue).

has_length_limit(Queue) ->
    setting(<<"max-length">>, Queue) =/= undefined orelse setting(<<"max-length-bytes">>, Queue) =/= undefined.

%% Returns the nodes of a queue's replicas, of which a classic queue has none. From 4.3 on, a quorum queue has a map.
replica_nodes(Queue) ->
    case maps:get(nodes, amqqueue:get_type_state(Queue), []) of
        IdsByNode when is_map(IdsByNode) -> maps:keys(IdsByNode);
        Nodes -> Nodes
    end.
