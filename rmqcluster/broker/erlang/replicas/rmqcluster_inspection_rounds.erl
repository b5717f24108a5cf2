%% Asks every running member in two rounds how far its replicas are, and combines the answers.
%% A follower has caught up if in the second round it has what its leader had in the first.
%% A *group* is the Ra name of a quorum queue, or the id of a stream.
-module(rmqcluster_inspection_rounds).
-export([ask/1]).

round_ms() -> 10000.

%% Returns a map of:
%% - `nodes`: the members that have answered both rounds, and `room`: [Node, Kind, Value, Limit] for their gauges.
%% - `leaders`: {Term, Node, Index} by group. For a stream, that is its epoch, its writer and the committed offset.
%% - `replicas`: {IsVoter, Index} by {Group, Node}.
%% - `lagging`: by group, [Node, Position, IsLive] for each replica that does not respond or has not reached its goal.
%% - `counts`: the message counts by {Node, QueueName}, if CountsMessages.
ask(CountsMessages) ->
    First = ask(rmqcluster_metadata:running(), [#{}, false, false]),
    Leaders = lists:foldl(fun keep_highest_term/2, #{}, [{Group, Term, Node, Index}
        || {Node, {Group, leader, _, Term, Index, _}} <- rows(replicas, First)]),
    Second = ask([Node || {Node, _} <- First], [Leaders, true, CountsMessages]),
    %% The writer of the latest epoch leads its stream.
    Writing = lists:sort([{Id, Epoch, Node, Index, End}
        || {Node, {osiris_writer, Id, Epoch, Index, End}} <- rows(streams, First)]),
    Writers = maps:from_list([{Id, {Epoch, Node, Index}} || {Id, Epoch, Node, Index, _} <- Writing]),
    Goals = maps:from_list([{Group, Index} || {Group, {_, _, Index}} <- maps:to_list(Leaders)]
        ++ [{Id, End} || {Id, _, _, _, End} <- Writing]),
    #{nodes => [Node || {Node, _} <- Second],
      room => [[Node | Gauge] || {Node, Gauge} <- rows(room, Second)],
      leaders => maps:merge(Leaders, Writers),
      replicas => replicas(Second, Writers),
      lagging => lagging(Second, Goals),
      counts => maps:from_list([{{Node, Name}, Counts} || {Node, {Name, Counts}} <- rows(messages, Second)])}.

%% Runs one round, and returns {Node, Answer} for the nodes that gave one.
ask(Nodes, Arguments) ->
    Replies = rmqcluster_code:on_nodes(Nodes, rmqcluster_inspection_node, answer, Arguments, round_ms()),
    [Reply || {_, #{}} = Reply <- Replies].

rows(Key, Round) -> [{Node, Row} || {Node, Answer} <- Round, Row <- map_get(Key, Answer)].

%% Several replicas may claim to lead.
keep_highest_term({Group, Term, Node, Index}, Leaders) ->
    case Leaders of
        #{Group := {OtherTerm, _, _}} when OtherTerm >= Term -> Leaders;
        _ -> Leaders#{Group => {Term, Node, Index}}
    end.

%% A stream's process of an earlier epoch than its writer's is no replica.
replicas(Round, Writers) ->
    OfQueues = [{{Group, Node}, {IsVoter, Index}} || {Node, {Group, _, IsVoter, _, Index, _}} <- rows(replicas, Round)],
    OfStreams = [{{Id, Node}, {Epoch > 0, Index}} || {Node, {_, Id, Epoch, Index, _}} <- rows(streams, Round),
        Epoch =:= 0 orelse Epoch >= element(1, maps:get(Id, Writers, {0}))],
    maps:from_list(OfQueues ++ OfStreams).

lagging(Round, Goals) ->
    Positions = [{Group, Node, At, IsLive} || {Node, {Group, _, _, _, At, IsLive}} <- rows(replicas, Round)]
        ++ [{Id, Node, End, true} || {Node, {_, Id, Epoch, _, End}} <- rows(streams, Round), Epoch > 0],
    lists:foldl(fun add_to_group/2, #{}, [{Group, [Node, At, IsLive]} || {Group, Node, At, IsLive} <- Positions,
        IsLive =:= false orelse IsLive =:= true andalso At < maps:get(Group, Goals, At)]).

add_to_group({Group, Row}, Rows) -> Rows#{Group => [Row | maps:get(Group, Rows, [])]}.
