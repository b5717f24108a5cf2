%% Records the marks of each replica once, as soon as it runs with a majority of its queue. It takes the marks of all of
%% that majority. Any two majorities have a replica in common, so all replicas of a queue come to share a mark.
%% rmqcluster_stale_identity.erl explains the marks.
-module(rmqcluster_stale_recorder).
-export([run/0]).
-export([shared_marks/3]).  % for a test

interval_ms() -> 1000.
answer_ms() -> 5000.
asked_at_once() -> 100.  % so that a member with thousands of replicas still answers in time

%% Looks for new replicas for ever.
run() -> run(#{}).

%% Recorded has the ids that need no further look.
run(Recorded) ->
    timer:sleep(interval_ms()),
    %% Ra's tables are missing while the application `rabbit` is stopped.
    run(try record_new(Recorded) catch _:_ -> Recorded end).

record_new(Recorded) ->
    Started = maps:from_list([{UId, RaName} || {UId, _, _, RaName, _} <- ets:tab2list(ra_directory)]),
    Known = maps:with(maps:keys(Started), Recorded),
    New = [RaName || {UId, RaName} <- maps:to_list(Started), not is_map_key(UId, Known), is_pid(whereis(RaName))],
    Own = maps:to_list(rmqcluster_stale_identity:replicas(New)),
    record([{RaName, Group} || {RaName, #{is_recorded := false}} <- Own, Group <- in_step(RaName)]),
    maps:merge(Known, maps:from_list([{UId, true} || {_, #{uid := UId, is_recorded := true}} <- Own])).

%% Returns [{Nodes, Size}] if this replica has taken entries from its leader, or leads. Nodes has the leader first, and
%% then all that have. Size is the number of the queue's replicas.
in_step(RaName) ->
    try
        {_, Leading} = Leader = ra_leaderboard:lookup_leader(RaName),
        true = lists:member(Leading, [node() | nodes()]),
        {ok, #{leader_id := Leader, cluster := Members}, _} = ra:member_overview(Leader, answer_ms()),
        Following = [Node || {{_, Node}, #{match_index := Matched}} <- maps:to_list(Members), Matched > 0],
        Nodes = [Leading | Following -- [Leading]],
        [{Nodes, map_size(Members)} || lists:member(node(), Nodes)]
    catch _:_ -> []
    end.

record([]) -> ok;
record(Groups) ->
    {First, Rest} = lists:split(min(asked_at_once(), length(Groups)), Groups),
    record_at_once(First),
    record(Rest).

record_at_once(Groups) ->
    Asked = lists:usort([Node || {_, {Nodes, _}} <- Groups, Node <- Nodes]),
    Answers = maps:from_list(rmqcluster_stale_evidence:ask(Asked, replicas, [proplists:get_keys(Groups)], answer_ms())),
    ReplicasOn = fun(Nodes, RaName) -> [Replica || Node <- Nodes, #{Node := #{RaName := Replica}} <- [Answers]] end,
    %% A write that fails is tried again in the next round.
    [file:write_file(rmqcluster_stale_identity:marks_path(UId), term_to_binary(Marks), [raw, sync])
        || {RaName, {[Leading | Following], Size}} <- Groups, #{uid := UId} <- ReplicasOn([node()], RaName),
           Leader <- ReplicasOn([Leading], RaName),
           Marks <- [shared_marks(Leader, ReplicasOn(Following, RaName), Size)], lists:member({replica, UId}, Marks)].

%% Returns the marks of a leader and its followers, or [] if they are no majority. A follower that belongs to another
%% queue is left out, or it could never be found.
shared_marks(#{marks := LeadersMarks} = Leader, Followers, Size) ->
    %% A leader that has only its id may be a new replica, and knows less than its followers.
    Accepted = [Follower || #{is_recorded := IsRecorded} = Follower <- Followers,
        case rmqcluster_stale_evidence:by_marks(Leader, Follower) of
            same -> true;
            other -> false;
            _ -> not IsRecorded orelse length(LeadersMarks) =:= 1
        end],
    lists:usort([Mark || 2 * (1 + length(Accepted)) > Size, #{marks := Marks} <- [Leader | Accepted], Mark <- Marks]).
