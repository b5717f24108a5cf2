%% The small steps of a backup or restore that cannot wait for the statistics, or do without the management API.
-module(rmqcluster_transfer).
-export([backlogs/1, plugins/1, own_plugins/0, add_replica/3]).

leader_ms() -> 2000.
adding_ms() -> 30000.

%% Returns [VHost, Name, ReadyMessages, TheirBytes, Consumers] for each [VHost, Name] in Queues.
%% The queues are asked directly, because the statistics lag. A queue that does not answer is left out. So is a quorum
%% queue without a leader, which would report itself empty.
backlogs(Queues) -> [Row || [VHost, Name] <- Queues, Row <- [catch backlog(VHost, Name)], is_list(Row)].

backlog(VHost, Name) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    case amqqueue:get_type(Queue) of
        rabbit_quorum_queue -> {ok, _, _Leader} = ra:members(amqqueue:get_pid(Queue), leader_ms());
        _ -> ok
    end,
    {ok, Messages, Consumers} = rabbit_amqqueue:stat(Queue),
    Bytes = case catch rabbit_amqqueue:info(Queue, [message_bytes_ready]) of
        [{_, Size}] when is_integer(Size) -> Size;
        _ -> 0
    end,
    [VHost, Name, Messages, Bytes, Consumers].

%% Maps each member that answers in time to its plugins.
plugins(TimeoutMs) ->
    rmqcluster_code:answers(rmqcluster_metadata:members(), rmqcluster_transfer, own_plugins, [], TimeoutMs).

%% Returns this node's plugins: those that its `enabled_plugins` lists, and the applications that run.
own_plugins() ->
    #{enabled_plugins => rabbit_plugins:read_enabled(rabbit_plugins:enabled_plugins_file()),
      applications => [#{name => Name} || {Name, _, _} <- rabbit_misc:which_applications()]}.

%% Adds a replica on Node to a quorum queue. Returns "" on success, and otherwise RabbitMQ's reason as text.
%% It needs RabbitMQ 3.13 or later.
add_replica(VHost, Name, Node) ->
    case catch rabbit_quorum_queue:add_member(VHost, Name, binary_to_existing_atom(Node), promotable, adding_ms()) of
        ok -> <<>>;
        Refusal -> unicode:characters_to_binary(io_lib:format("~0tP", [Refusal, 20]))
    end.
