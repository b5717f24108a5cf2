%% Describes a queue for the plan of a conversion. The queues and channels are asked directly.
-module(rmqcluster_plan_queues).
-export([surroundings/3, row/2]).

answer_ms() -> 5000.
atom_bytes_max() -> 255.

%% Reads once what `row` needs to know about the cluster. Plugins are the enabled ones, or null if they are unknown.
surroundings(Queues, Running, Plugins) ->
    Channels = try
        sets:from_list(lists:append([erpc:call(Node, rabbit_channel, list_local, [], answer_ms()) || Node <- Running]))
    catch _:_ -> null
    end,
    Convertible = [Queue || Queue <- Queues, lists:member(type(Queue), [classic, quorum]),
        byte_size(ra_name(Queue)) =< atom_bytes_max()],
    #{channels => Channels, by_ra_name => maps:groups_from_list(fun ra_name/1, Convertible),
      may_shard => Plugins =:= null orelse lists:member(rabbitmq_sharding, Plugins)}.

%% Returns the name that the queue would have in Raft. Queues of different vhosts may get the same one.
ra_name(Queue) ->
    case amqqueue:get_vhost(Queue) of
        <<"/">> -> <<"%2F_", (name(Queue))/binary>>;
        VHost -> <<VHost/binary, "_", (name(Queue))/binary>>
    end.

%% Returns a queue's row. It has arguments and counts only if the queue answers and JSON can hold the arguments.
row(Queue, #{channels := Channels, by_ra_name := ByRaName, may_shard := MayShard}) ->
    Row = #{name => name(Queue), durable => amqqueue:is_durable(Queue), auto_delete => amqqueue:is_auto_delete(Queue),
        exclusive => amqqueue:get_exclusive_owner(Queue) =/= none, type => type(Queue),
        policy => rabbit_policy:name(Queue), operator_policy => rabbit_policy:name_op(Queue),
        is_shard => MayShard andalso string:prefix(name(Queue), "sharding: ") =/= nomatch,
        namesakes => [#{vhost => amqqueue:get_vhost(Other), name => name(Other), type => type(Other)}
            || Other <- maps:get(ra_name(Queue), ByRaName, []), Other =/= Queue]},
    try
        Arguments = rabbit_misc:amqp_table(rmqcluster_untyped:without_own(Queue)),
        true = rmqcluster_rows:is_encodable(Arguments),
        maps:merge(Row#{arguments => Arguments}, ask(amqqueue:get_type(Queue), amqqueue:get_pid(Queue), Channels))
    catch _:_ -> Row
    end.

name(Queue) -> element(4, amqqueue:get_name(Queue)).

type(Queue) -> rmqcluster_rows:queue_type(Queue, amqqueue:get_type(Queue)).

%% Asks a queue for its backlog and, if it is classic, about its consumers.
ask(rabbit_classic_queue, Pid, Channels) ->
    {ok, Info} = gen_server2:call(Pid, {info, [messages, message_bytes, exclusive_consumer_tag]}, answer_ms()),
    Consumers = gen_server2:call(Pid, consumers, answer_ms()),
    Processes = lists:usort([element(1, Consumer) || Consumer <- Consumers]),
    #{messages => proplists:get_value(messages, Info), bytes => proplists:get_value(message_bytes, Info),
      exclusive_consumer => is_binary(proplists:get_value(exclusive_consumer_tag, Info)),
      cancels_on_failover => lists:any(fun cancels_on_failover/1, Consumers),
      global_qos => lists:any(fun(One) -> sets:is_element(One, Channels) andalso has_global_qos(One) end, Processes)};
ask(rabbit_quorum_queue, Leader, _) ->
    {ok, #{machine := Overview}, _} = ra:member_overview(Leader, answer_ms()),
    #{num_messages := Count, enqueue_message_bytes := Ready, checkout_message_bytes := Unacknowledged} = Overview,
    #{messages => Count, bytes => Ready + Unacknowledged}.

cancels_on_failover(Consumer) -> lists:keymember(<<"x-cancel-on-ha-failover">>, 1, element(7, Consumer)).

has_global_qos(Channel) ->
    try erpc:call(node(Channel), rabbit_channel, info, [Channel, [global_prefetch_count]], answer_ms()) of
        [{_, Count}] -> Count > 0
    catch
        throw:{bad_argument, global_prefetch_count} -> is_limited(Channel);
        exit:{exception, {Reason, _}} when Reason =:= noproc; Reason =:= normal -> false
    end.

%% From RabbitMQ 4.4 on, a channel no longer reports its global prefetch, although an operator may still permit one.
%% Its record of the limiter tells whether it has one.
is_limited(Channel) ->
    try sys:get_state(Channel, answer_ms()) of
        State -> [{lstate, _, IsLimited}] = rmqcluster_tools:find(lstate, State), IsLimited
    catch exit:{Reason, _} when Reason =:= noproc; Reason =:= normal -> false
    end.
