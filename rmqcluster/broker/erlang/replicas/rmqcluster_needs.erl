%% Tells which members the queues need. It asks no other node and no queue, since either may not answer.
-module(rmqcluster_needs).
-export([read/0]).

%% Returns a map of:
%% - `voters` maps a member to a replicated queue that has no majority without it. If this broker's own replica does not
%%   vote, it is not counted.
%% - `in_use` maps a member to a durable queue that lives on it alone, and that a client of this broker uses. A quorum
%%   queue or a stream whose only replica is on this broker always counts as being in use.
%% - `traffic` has [Member, Label, Count] for durable classic queues, as rmqcluster_classic_use.erl counts it.
%% - `clients` is the number of connections, and `links` the survey of rmqcluster_federation.erl.
read() ->
    AllQueues = rmqcluster_queue_records:all(),
    Queues = [Queue || Queue <- AllQueues, amqqueue:is_durable(Queue), not is_pid(amqqueue:get_exclusive_owner(Queue))],
    Replicated = [{Queue, rmqcluster_queue_records:replica_nodes(Queue)}
        || Queue <- Queues, amqqueue:get_type(Queue) =/= rabbit_classic_queue],
    Needed = [{Node, label(Queue)} || {Queue, [_, _ | _] = Nodes} <- Replicated,
        Voters <- [Nodes -- [node() || not votes(Queue)]], 2 * (length(Voters) - 1) =< length(Nodes), Node <- Voters],
    Classic = [Queue || Queue <- Queues, amqqueue:get_type(Queue) =:= rabbit_classic_queue,
        is_pid(amqqueue:get_pid(Queue))],
    InUse = [{node(), label(Queue)} || {Queue, Nodes} <- Replicated, Nodes =:= [node()]]
        ++ [{home(Queue), label(Queue)} || Queue <- rmqcluster_classic_use:attached(Classic)],
    Traffic = rmqcluster_classic_use:traffic(Classic, AllQueues),
    #{node => node(),
      voters => maps:from_list(Needed),
      in_use => maps:from_list(lists:reverse(lists:sort(InUse))),
      traffic => [[home(Queue), label(Queue), Count] || {Queue, Count} <- Traffic],
      clients => length(rabbit_networking:local_connections()) + length(rabbit_networking:local_non_amqp_connections()),
      links => rmqcluster_federation:survey()}.

votes(Queue) ->
    case amqqueue:get_pid(Queue) of
        {RaName, _} ->
            is_pid(whereis(RaName)) andalso not lists:member(rmqcluster_ra:membership(RaName), [promotable, non_voter]);
        _ -> true
    end.

home(Queue) -> node(amqqueue:get_pid(Queue)).

label(Queue) -> rmqcluster_queue_records:label(Queue).
