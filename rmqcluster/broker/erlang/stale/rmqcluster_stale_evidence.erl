%% Finds this broker's stale replicas: those of a quorum queue that was deleted, and declared again under its name.
%% It changes no data, and reads no clock.
%%
%% Two replicas of one name belong to the `same` queue or to an `other`, by their marks (rmqcluster_stale_identity.erl)
%% or else by their logs. Neither says which queue is the deleted one. That is told by the queue's record, which from
%% RabbitMQ 4.3 on has the replicas' ids, or by the majority of the nodes that it lists.
-module(rmqcluster_stale_evidence).
-export([survey/3, ask/4, by_marks/2, resource/1, has_current_metadata/0, quorum_queue/1, nodes_of/1]).
-export([verdict/3]).  % for a test

metadata_ms() -> 5000.

%% Compares the replicas here with those on Peers. Held has the names of those that need a verdict in any case.
%% Returns {Findings, Answering}: the peers that answered, and for each replica {RaName, UId, Verdict}. A verdict is
%% that of verdict/3, or `alone` if no peer has such a replica or the queue has no record.
survey(Peers, Held, TimeoutMs) ->
    Own = rmqcluster_stale_identity:replicas(),
    Answers = ask(Peers, replicas, [], TimeoutMs),
    Namesakes = fun(RaName) -> [{Peer, Other} || {Peer, #{RaName := Other}} <- Answers] end,
    Suspects = maps:from_list([
        {RaName, Replica#{is_held => IsHeld, snapshot_index => rmqcluster_stale_identity:snapshot_index(UId)}}
        || {RaName, #{uid := UId} = Replica} <- maps:to_list(Own), IsHeld <- [lists:member(RaName, Held)],
           IsHeld orelse lists:any(fun({_, Other}) -> is_unlinked(Replica, Other) end, Namesakes(RaName))]),
    Asked = [{RaName, compared_after(Replica, Namesakes(RaName))} || {RaName, Replica} <- maps:to_list(Suspects)],
    Logs = maps:from_list(ask([Peer || Asked =/= [], {Peer, _} <- Answers], logs, [Asked], TimeoutMs)),
    HasRecords = Asked =/= [] andalso has_records(),
    Described = fun(RaName, UId) ->
        [with_log(Other#{node => Peer}, maps:get(RaName, maps:get(Peer, Logs, #{}), #{}), UId)
            || {Peer, Other} <- Namesakes(RaName)]
    end,
    Judge = fun(RaName, UId) ->
        case {Suspects, Namesakes(RaName)} of
            {#{RaName := Replica}, _} -> judge(Replica, Described(RaName, UId), HasRecords);
            {_, []} -> alone;
            _ -> unknown
        end
    end,
    Answering = [Peer || {Peer, _} <- Answers, Asked =:= [] orelse is_map_key(Peer, Logs)],
    {[{RaName, UId, Judge(RaName, UId)} || {RaName, #{uid := UId}} <- maps:to_list(Own)], Answering}.

is_unlinked(#{has_log := true} = Own, #{has_log := true} = Other) -> by_marks(Own, Other) =/= same;
is_unlinked(_, _) -> false.

%% Returns the index after which the logs are to be compared, or `none` if the marks have settled everything.
compared_after(#{snapshot_index := Index} = Own, Namesakes) ->
    case [Peer || {Peer, Other} <- Namesakes, lists:member(by_marks(Own, Other), [doubtful, unknown])] of
        [] -> none;
        _ -> Index
    end.

%% Adds what a peer has said of its log, and this replica's entry at the same index.
with_log(Other, #{index := Index} = Log, UId) ->
    maps:merge(Other, Log#{own_entry => rmqcluster_stale_identity:entry(UId, Index)});
with_log(Other, Log, _) -> maps:merge(Other, Log).

%% Calls a function of rmqcluster_stale_identity, and returns {Node, Answer} for each node that answers.
ask(Nodes, Function, Arguments, TimeoutMs) ->
    Call = fun(On) -> lists:zip(On, erpc:multicall(On, rmqcluster_stale_identity, Function, Arguments, TimeoutMs)) end,
    Replies = Call(Nodes),
    %% A broker that was booted for an adoption lacks the module.
    Lacking = [Node || {Node, {error, {exception, undef, [{rmqcluster_stale_identity, _, _, _} | _]}}} <- Replies],
    rmqcluster_code:copy(rmqcluster_stale_identity, Lacking),
    [{Node, Answer} || {Node, {ok, Answer}} <- Replies ++ Call(Lacking)].

%% Tells whether the queues' records are as current as they can be known to be.
has_records() -> try has_current_metadata() of _ -> true catch _:_ -> false end.

%% Looks up the queue's record, and returns the verdict.
judge(#{uid := UId} = Own, Others, HasRecords) ->
    try HasRecords andalso quorum_queue(resource(UId)) of
        [Queue] -> verdict(Own#{node => node()}, Others, maps:get(nodes, amqqueue:get_type_state(Queue)));
        [] -> alone;
        false -> verdict(Own, Others, unknown)
    catch _:_ -> verdict(Own, Others, unknown)
    end.

%% Judges a replica by those of the same name on other members. Listed is what the queue's record has: a list of nodes,
%% a map of their replicas' ids, or `unknown`. Returns one of:
%% - `current`: it belongs to the queue that has the name now.
%% - `unknown`: nothing speaks against it.
%% - {doubtful, CanGo}: another replica speaks against it, or did when it was held, but either may be the stale one.
%% - {stale, CanGo}: the record or a majority speaks against it.
%% CanGo says that the queue seems to have a leader and a majority without it.
verdict(#{is_held := IsHeld} = Own, Others, unknown) ->
    case [Other || Other <- Others, lists:member(relation(Own, Other), [other, doubtful])] of
        [] when not IsHeld -> unknown;
        _ -> {doubtful, false}
    end;
verdict(#{node := Here, uid := UId, is_held := IsHeld} = Own, Others, Listed) ->
    Nodes = listed_nodes(Listed),
    Related = [{relation(Own, Other), Other} || #{node := Node} = Other <- Others, lists:member(Node, Nodes)],
    Count = fun(Relation) -> length(proplists:get_all_values(Relation, Related)) end,
    Running = [Other || {Relation, #{runs := true} = Other} <- Related, Relation =/= same],
    HasLeader = lists:any(fun(#{leads_to := Last}) -> Last =/= none end, Running),
    CanGo = HasLeader andalso 2 * length(Running) > length(Nodes),
    %% A queue is declared by a majority, so half of its nodes cannot all have missed that.
    IsVouchedFor = 2 * (Count(same) + length([Node || Node <- Nodes, Node =:= Here])) >= length(Nodes),
    case {Listed, Count(other), Count(doubtful)} of
        {#{Here := UId}, _, _} -> current;
        _ when IsVouchedFor -> current;
        {#{Here := _}, _, _} -> {stale, CanGo};
        {_, Against, _} when 2 * Against > length(Nodes) -> {stale, CanGo};
        {_, 0, 0} when not IsHeld -> unknown;
        _ -> {doubtful, CanGo}
    end.

%% Returns whether the two belong to the `same` queue or to an `other`. Without proof it returns `doubtful` if one of
%% them has recorded its fellows, and otherwise `unknown`.
relation(#{has_log := true} = Own, #{has_log := true} = Other) ->
    case {by_marks(Own, Other), by_logs(Own, Other)} of
        {same, _} -> same;
        {ByMarks, unknown} -> ByMarks;
        {_, ByLogs} -> ByLogs
    end;
relation(_, _) -> unknown.

%% Does the same as relation/2, from the marks alone.
by_marks(#{marks := Marks, is_recorded := IsRecorded}, #{marks := OtherMarks, is_recorded := IsOtherRecorded}) ->
    SharesMark = Marks -- OtherMarks =/= Marks,
    FirstTerms = [Term || {first, Term, _} <- Marks],
    BeginsDifferently = [Term || {first, Term, _} <- OtherMarks, lists:member(Term, FirstTerms)] =/= [],
    if
        SharesMark -> same;
        BeginsDifferently; IsRecorded, IsOtherRecorded -> other;
        IsRecorded; IsOtherRecorded -> doubtful;
        true -> unknown
    end.

%% Raft never has two entries with the same index and term, and a leader has all that was committed.
by_logs(_, #{entry := {_, _} = Entry, own_entry := Entry}) -> same;
by_logs(_, #{entry := {Term, _}, own_entry := {Term, _}}) -> other;
by_logs(#{snapshot_index := Committed}, #{leads_to := Last}) when is_integer(Last), Last < Committed -> other;
by_logs(_, _) -> unknown.

%% Returns the name of the queue that the replica with this id belongs to.
resource(UId) ->
    {ok, #{machine := {module, rabbit_fifo, #{queue_resource := Resource}}}} =
        ra_log:read_config(rmqcluster_stale_identity:directory(UId)),
    Resource.

%% Waits until Khepri has caught up, and fails if it does not. Returns false on Mnesia, which cannot tell.
has_current_metadata() ->
    rabbit_khepri:is_enabled() andalso begin
        Store = rabbit_khepri:get_store_id(),
        %% The fence asks only the leader, and a broker that has led before the cut may still take itself for that.
        {ok, _, _} = ra:consistent_query({Store, node()}, {erlang, is_tuple, []}, metadata_ms()),
        ok = khepri:fence(Store, metadata_ms()),
        true
    end.

%% Returns a list with the record of this quorum queue, or []. It asks Khepri itself, because RabbitMQ's cache reads as
%% empty while it is being rebuilt.
quorum_queue(Resource) ->
    Read = case rabbit_khepri:is_enabled() of
        true -> rabbit_khepri:get(rabbit_db_queue:khepri_queue_path(Resource));
        false -> rabbit_db_queue:get_durable(Resource)
    end,
    case Read of
        {ok, Queue} -> [Queue || Queue =/= undefined, amqqueue:get_type(Queue) =:= rabbit_quorum_queue];
        {error, {khepri, node_not_found, _}} -> [];
        {error, not_found} -> []
    end.

%% Returns the nodes of a queue's replicas.
nodes_of(Queue) -> listed_nodes(maps:get(nodes, amqqueue:get_type_state(Queue))).

listed_nodes(#{} = UIds) -> maps:keys(UIds);
listed_nodes(Nodes) -> Nodes.
