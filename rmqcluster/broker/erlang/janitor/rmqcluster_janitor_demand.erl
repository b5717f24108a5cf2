%% A job of the janitor: finds out which transient queues of an unreachable member the clients of this broker need.
%%
%% That member may only be cut off, and return with the messages in those queues. So `peer` removes one only when it is
%% needed. RabbitMQ has no event for a client that waits for a queue, so three of its functions are traced while there
%% are such queues.
-module(rmqcluster_janitor_demand).
-export([new/0, watch/0, listen/1, forget/1, is_needed/1, keep/2, blocking_nobody/1, refusing/1]).

answer_ms() -> 2000.
mailbox_max() -> 10000.

%% Creates the table `rmqcluster_demand`, with these rows:
%% - {{Use, QueuePid}, Node} for a queue that a client has tried to use. Use is `name` or `publish`.
%% - {{kept, Node}, QueuePids} for the queues of a member that are kept on purpose.
new() -> ets:new(rmqcluster_demand, [named_table, public]).

%% Begins or continues to record which queues of Node the clients need.
listen(Node) -> tell({listen, Node}).

%% Ends that, and drops what is known about Node's queues.
forget(Node) -> keep(Node, []), tell({forget, Node}).

%% Tells whether a client needs this queue to be out of its way. A publisher does if the queue would hold up the other
%% subscribers of an exchange, or if it is auto-delete, like a queue for replies. For any other queue, a removal would
%% only make RabbitMQ confirm the messages that it drops.
is_needed(Queue) ->
    Pid = amqqueue:get_pid(Queue),
    ets:member(rmqcluster_demand, {name, Pid})
        orelse (ets:member(rmqcluster_demand, {publish, Pid}) andalso is_subscription(Queue)).

is_subscription(Queue) ->
    amqqueue:is_auto_delete(Queue) orelse rabbit_db_binding:get_all_for_destination(amqqueue:get_name(Queue)) =/= [].

%% Records which queue processes of Node are kept on purpose.
keep(Node, Pids) -> ets:insert(rmqcluster_demand, {{kept, Node}, Pids}).

%% Returns the queue processes of Node that are kept on purpose, and have refused no publisher on any member.
blocking_nobody(Node) ->
    case ets:lookup(rmqcluster_demand, {kept, Node}) of
        [{_, [_ | _] = Kept}] ->
            Replies = erpc:multicall([node() | nodes()], rmqcluster_janitor_demand, refusing, [Node], answer_ms()),
            Kept -- [Pid || {ok, Pids} <- Replies, Pid <- Pids];
        _ -> []
    end.

%% Returns the queue processes of Node to which a client of this broker has tried to publish.
refusing(Node) -> lists:append(ets:match(rmqcluster_demand, {{publish, '$1'}, Node})).

%% Runs the job. Nodes are the members that it listens for, and Traced those for which the traces are set.
watch() -> trace([]), loop([], []).

loop(Nodes, Traced) ->
    receive
        {listen, Node} -> follow(lists:usort([Node | Nodes]), Traced);
        {forget, Node} ->
            ets:match_delete(rmqcluster_demand, {'_', Node}),
            follow(Nodes -- [Node], Traced);
        {trace_ts, _Client, call, {_, Function, Arguments}, _} ->
            [ets:insert(rmqcluster_demand, {{Use, Pid}, node(Pid)})
                || {Use, Pid} <- uses(Function, Arguments), is_pid(Pid), lists:member(node(Pid), Nodes)],
            loop(Nodes, unless_flooded(Traced));
        _ -> loop(Nodes, Traced)
    end.

%% Ends the traces if they come faster than this job reads them, and returns the members that are still traced. The next
%% `listen` sets them again, within a second. A client that needs a queue keeps trying, so it is seen then.
unless_flooded(Traced) ->
    {_, Waiting} = process_info(self(), message_queue_len),
    case Traced =/= [] andalso Waiting > mailbox_max() of true -> trace([]), []; false -> Traced end.

%% Changes the traces if the members have changed. After a failure, the next message tries again.
follow(Nodes, Nodes) -> loop(Nodes, Nodes);
follow(Nodes, Traced) -> loop(Nodes, rmqcluster_janitor:attempt(fun() -> trace(Nodes), Nodes end, Traced)).

%% Traces the calls that show a use of these members' queues. Fails if RabbitMQ lacks one of the functions.
trace(Nodes) ->
    IsOnNode = fun(Node) -> {'=:=', {node, {element, 2, '$1'}}, {const, Node}} end,
    Always = [{'_', [], []} || Nodes =/= []],
    %% A client declares a queue, and has the permission to.
    trace({rabbit_core_metrics, queue_declared, 1}, Always),
    %% A client waits for a queue that has not answered, whatever it has asked for.
    trace({rabbit_amqqueue, retry_wait, 4}, Always),
    %% A client publishes to a classic queue. The first field of the second argument is the queue's process.
    trace({rabbit_classic_queue, ensure_monitor, 2}, [{['_', '$1'], [IsOnNode(Node)], []} || Node <- Nodes]).

trace(Function, []) -> erlang:trace_pattern(Function, false, [meta]);
trace({Module, _, _} = Function, MatchSpec) ->
    {module, _} = code:ensure_loaded(Module),
    1 = erlang:trace_pattern(Function, MatchSpec, [{meta, self()}]).

%% Returns what a traced call shows, as a list of at most one {Use, QueuePid}.
uses(queue_declared, [Name]) -> [{name, amqqueue:get_pid(Queue)} || {ok, Queue} <- [rabbit_db_queue:get(Name)]];
uses(retry_wait, [Queue | _]) -> [{name, amqqueue:get_pid(Queue)}];
uses(ensure_monitor, [_, State]) -> [{publish, element(2, State)}].

tell(Message) -> [Pid ! Message || Pid <- [whereis(rmqcluster_janitor_demand)], is_pid(Pid)].
