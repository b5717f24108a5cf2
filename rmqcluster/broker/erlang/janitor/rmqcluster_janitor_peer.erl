%% A job of the janitor: watches one other member. While that member is away, it removes the member's temporary queues,
%% and disconnects ("frees") the clients of this broker that would wait for them. Being away is not enough for a
%% removal: sort_out/2 has the conditions.
-module(rmqcluster_janitor_peer).
-export([watch/1]).
-export([remove_record/1]).  % for a test
-import(rmqcluster_janitor, [attempt/2]).

answer_ms() -> 500.  % short, because Celery gives up two seconds after it has lost its member
late_rejections_ms() -> 15000.  % a publish to a silent member fails only when the attempt to connect does
removed_at_once() -> 50.
rounds_between_scans_max() -> 32.

%% Waits until the member's broker stops or its link breaks, and follows that absence. Returns when the node is no
%% longer a member.
watch(Node) ->
    Monitor = monitor(process, {rabbit_sup, Node}),
    Reason = receive {'DOWN', Monitor, _, _, DownReason} -> DownReason end,
    follow(absence(Node, Reason), 100).

%% Returns the state of an absence that has just begun:
%% - `since`: from when rejected publishers are freed.
%% - `dead`: the queue processes that have certainly ended, because the broker stopped while its link was up.
%% - `classic`: the names of all of the member's classic queues.
%% - `replaceable`: the names of those that clients will replace by new ones.
%% - `frees_until`: until when the clients of those are freed.
%% - `unreported`: the number of temporary queues whose removal is not in the history yet.
%% - `has_kept`: whether the history says that some are kept.
%% - `round` and `remaining`: the number of the next round of cleaning up, and the queues that the last one found.
absence(Node, Reason) ->
    Since = erlang:monotonic_time(second) - 5,  % publishers may have learnt of the loss first
    Queues = attempt(fun() -> classic_queues(Node) end, []),
    Dead = case Reason of noconnection -> []; _ -> pids(Queues) end,
    %% STOMP's subscriptions can be both durable and auto-delete. Such a queue stays, but its consumer continues with a
    %% queue of a new name.
    IsReplaceable = fun(Queue) -> rmqcluster_janitor:is_temporary(Queue) orelse amqqueue:is_auto_delete(Queue) end,
    Absence = #{node => Node, since => Since, dead => Dead, classic => names(Queues), replaceable => #{},
        frees_until => now_ms(), unreported => 0, has_kept => false, round => 1, remaining => []},
    listen_for_demand(Queues, Absence),
    noting(lists:filter(IsReplaceable, Queues), Absence).

%% Cleans up in rounds, with growing pauses, until the member is back or forgotten. Then it frees the clients of all its
%% classic queues. The first pause lets the other members record the queues before they are gone.
follow(#{node := Node, classic := Classic, replaceable := Replaceable} = Absence, PauseMs) ->
    timer:sleep(PauseMs),
    case attempt(fun() -> presence(Node) end, away) of
        away -> follow(attempt(fun() -> clean_up(Absence) end, Absence), min(2 * PauseMs, 1000));
        Outcome ->
            rmqcluster_janitor_demand:forget(Node),
            free_clients(maps:merge(Classic, Replaceable), Absence),
            Outcome =:= back andalso watch(Node)
    end.

%% Returns `back` if the member serves again, `forgotten` if it is no member any more, and otherwise `away`.
presence(Node) ->
    IsBack = lists:member(Node, nodes()) andalso rpc:call(Node, rabbit_boot_state, get, [], answer_ms()) =:= ready,
    Members = rabbit_nodes:list_members(),
    case Members =:= [] orelse lists:member(Node, Members) of  % the list is empty if it cannot be read
        true when IsBack -> back;
        true -> away;
        false -> forgotten
    end.

%% Runs one round: removes the member's temporary queues that are due or, once only those are left that are kept on
%% purpose, frees the clients of them all. Returns the new state.
clean_up(#{node := Node, round := Round} = Before) ->
    Queues = lists:filter(fun rmqcluster_janitor:is_temporary/1, remaining_queues(Before)),
    Absence = Before#{round := Round + 1, remaining := Queues},
    listen_for_demand(Queues, Absence),
    {Due, Kept} = sort_out(Queues, Absence),
    rmqcluster_janitor_demand:keep(Node, pids(Kept)),
    case length(Queues) - length(Kept) of
        0 -> settle(Kept, Absence);
        _ -> remove(in_own_order(Due)), noting(Queues, Absence)
    end.

%% Frees the clients for a while after each removal, and reports it. The consumers of a kept queue are freed too, since
%% RabbitMQ has cancelled them. If they come back for it, it is needed.
settle(Kept, #{unreported := Count} = Before) ->
    #{replaceable := Names, frees_until := FreesUntil} = Absence = case length(Kept) of
        Count -> rmqcluster_janitor_namesakes:guard(Kept), Before;
        _ -> noting(Kept, Before#{frees_until := now_ms() + late_rejections_ms()})
    end,
    now_ms() < FreesUntil andalso free_clients(Names, Absence),
    report(length(Kept), Absence).

%% Has the clients watched while there are queues that may be kept until they are needed.
listen_for_demand(Queues, #{node := Node, dead := Dead}) ->
    MayKeep = rmqcluster_janitor:removes_queues() andalso rmqcluster_janitor:removes_unreachable()
        andalso pids(lists:filter(fun is_shared/1, Queues)) -- Dead =/= [],
    case MayKeep of
        true -> rmqcluster_janitor_demand:listen(Node);
        false -> rmqcluster_janitor_demand:forget(Node)
    end.

%% Tells whether this is a transient queue that any connection may use.
is_shared(Queue) -> rmqcluster_janitor:is_temporary(Queue) andalso amqqueue:get_exclusive_owner(Queue) =:= none.

%% Returns the member's classic queues that still have a record. Rounds 1, 2, 4 and so on, and then every 32nd, scan all
%% queues, since the metadata here may lag behind what the member declared last. The other rounds look up only those
%% that remained.
remaining_queues(#{node := Node, round := Round, remaining := Remaining}) ->
    case Round band (Round - 1) =:= 0 orelse Round rem rounds_between_scans_max() =:= 0 of
        true -> classic_queues(Node);
        false -> lists:filter(fun is_recorded/1, Remaining)
    end.

%% Tells whether the metadata still has this very queue. A cache that is being rebuilt says no; the next scan then finds
%% the queue again.
is_recorded(Queue) ->
    case rabbit_db_queue:get(amqqueue:get_name(Queue)) of
        {ok, Recorded} -> amqqueue:get_pid(Recorded) =:= amqqueue:get_pid(Queue);
        {error, not_found} -> false
    end.

%% Records in the state that these queues will be replaced, and has their names guarded.
noting([], Absence) -> Absence;
noting(Queues, #{replaceable := Names, unreported := Count} = Absence) ->
    rmqcluster_janitor_namesakes:guard(Queues),
    Absence#{replaceable := maps:merge(Names, names(Queues)), frees_until := now_ms() + late_rejections_ms(),
        unreported := max(Count, length(lists:filter(fun rmqcluster_janitor:is_temporary/1, Queues)))}.

%% Notes for the history how many queues were removed or kept. It counts those that are gone, and not the replies: a
%% deletion can take effect although its reply is lost with the leader of the metadata store.
report(KeptCount, #{node := Node, unreported := Unreported, has_kept := HasKept} = Absence) ->
    Count = Unreported - KeptCount,
    Count > 0 andalso rmqcluster_janitor:note(cleanup, "saw ~b of the temporary queues of ~ts removed", [Count, Node]),
    Text = "keeps ~b of the transient queues of ~ts, until that member returns or a client needs them",
    KeptCount > 0 andalso not HasKept andalso rmqcluster_janitor:note(cleanup, Text, [KeptCount, Node]),
    Absence#{unreported := KeptCount, has_kept := HasKept orelse KeptCount > 0}.

free_clients(Names, #{since := Since}) -> attempt(fun() -> rmqcluster_janitor_clients:free(Names, Since) end, ok).

classic_queues(Node) ->
    [Queue || Queue <- rmqcluster_janitor:select_queues(Node, '$_'), amqqueue:get_type(Queue) =:= rabbit_classic_queue].

%% Returns {Due, Kept}: the queues to remove now, and those that stay only because no client needs them. All are due if
%% they are known to be dead, or their broker has exited. The queues were listed before this check, so none belongs to a
%% later boot.
sort_out([], _) -> {[], []};
sort_out(Queues, #{node := Node, dead := Dead}) ->
    Removable = [Queue || rmqcluster_janitor:removes_queues(), Queue <- rmqcluster_janitor:looked_after(Queues)],
    case Removable =:= [] orelse pids(Queues) -- Dead =:= [] of
        true -> {Removable, []};
        false ->
            {Due, _} = Sorted = if_unreachable(Removable, Node),
            case Due =:= [] andalso has_exited(Node) of  % asked last, since a silent host makes it wait
                true -> {Removable, []};
                false -> Sorted
            end
    end.

%% Returns {Due, Kept} if the member is unreachable and the setting lets that count, and otherwise two empty lists.
%% It may return with the messages in its queues, so each stays until it is needed. An exclusive queue cannot: RabbitMQ
%% refuses its name to another connection at once, and does not wait for the removal.
if_unreachable(Queues, Node) ->
    IsDue = fun(Queue) -> not is_shared(Queue) orelse rmqcluster_janitor_demand:is_needed(Queue) end,
    case rmqcluster_janitor:removes_unreachable() andalso is_unreachable(Node) of
        true -> lists:partition(IsDue, Queues);
        false -> {[], []}
    end.

%% Tries to connect to the member, and tells whether it is unreachable. A majority has to say so, or a member that was
%% itself cut off would remove the queues of all others.
%% Every member that is present also needs a janitor: if the lost one returns, its old queue may delete a new one of the
%% same name on any of them.
is_unreachable(Node) ->
    within(fun() -> net_kernel:connect_node(Node) end),
    is_missed_by_majority(Node) andalso all_present_say(whereis, [rmqcluster_janitor], fun erlang:is_pid/1).

%% Tells whether the members that are present are a majority, and none of them has a link to Node.
is_missed_by_majority(Node) ->
    Members = rabbit_nodes:list_members(),
    Members =/= [] andalso 2 * length(present()) > length(Members)
        andalso all_present_say(nodes, [], fun(Linked) -> not lists:member(Node, Linked) end).

present() -> [Member || Member <- rabbit_nodes:list_members(), lists:member(Member, [node() | nodes()])].

%% Calls erlang:Function on every member that is present, and tells whether all answer with a value that IsExpected
%% accepts.
all_present_say(Function, Arguments, IsExpected) ->
    Replies = erpc:multicall(present(), erlang, Function, Arguments, answer_ms()),
    Replies =/= [] andalso lists:all(fun({ok, Value}) -> IsExpected(Value); (_) -> false end, Replies).

%% Tells whether the member's broker has exited: the epmd of its host answers, and no longer lists it. An epmd that was
%% restarted lacks the name too, for a minute, so a majority must also have lost its link.
has_exited(Node) ->
    [Name, Host] = string:split(atom_to_list(Node), "@"),
    case is_missed_by_majority(Node) andalso within(fun() -> net_adm:names(Host) end) of
        {ok, Names} -> not lists:keymember(Name, 1, Names);
        _ -> false
    end.

%% Shuffles the queues into an order that is this member's own. All members remove them at the same time, and each skips
%% what is gone, so most queues cost only one write.
in_own_order(Queues) ->
    Ranked = [{erlang:phash2({node(), amqqueue:get_name(Queue)}), Queue} || Queue <- Queues],
    [Queue || {_, Queue} <- lists:sort(Ranked)].

%% Deletes the queues' records, a batch at a time in parallel. Fails if a deletion fails. The first is deleted alone:
%% until one deletion has run on this broker, Khepri compiles the transaction again for each.
remove(Queues) -> remove(Queues, 1).

remove([], _) -> ok;
remove(Queues, BatchSize) ->
    {Batch, Rest} = lists:split(min(BatchSize, length(Queues)), Queues),
    Requests = [erpc:send_request(node(), fun() -> remove_record(Queue) end) || Queue <- Batch, is_recorded(Queue)],
    Replies = [try erpc:receive_response(Request, 60000) catch _:Reason -> Reason end || Request <- Requests],
    [] = lists:usort(Replies) -- [removed, gone],
    remove(Rest, removed_at_once()).

%% Deletes a queue's record and bindings, but only if the record still has this process: a client may have declared the
%% name again. Returns `removed`, `gone` or an error.
remove_record(Queue) ->
    Name = amqqueue:get_name(Queue),
    Pattern = amqqueue:set_pid(amqqueue:pattern_match_all(), amqqueue:get_pid(Queue)),
    User = <<"rmqcluster">>,
    case rabbit_db_queue:delete_if(Name, [{if_data_matches, Pattern, [], undefined}], false) of
        ok -> gone;
        {error, _} = Error -> Error;
        Deletions ->
            ok = rabbit_binding:process_deletions(Deletions),
            ok = rabbit_binding:notify_deletions(Deletions, User),
            rabbit_core_metrics:queue_deleted(Name),
            Properties = [{name, Name}, {type, rabbit_classic_queue}, {user_who_performed_action, User}],
            rabbit_event:notify(queue_deleted, Properties),
            removed
    end.

%% Calls Function in a new process and returns its result, or `unknown` if that takes longer than answer_ms().
within(Function) ->
    {Pid, Monitor} = spawn_monitor(fun() -> exit({answer, Function()}) end),
    receive
        {'DOWN', Monitor, _, _, {answer, Answer}} -> Answer
    after answer_ms() ->
        exit(Pid, kill),
        demonitor(Monitor, [flush]),
        unknown
    end.

pids(Queues) -> [amqqueue:get_pid(Queue) || Queue <- Queues].

%% Returns the queues' names as the keys of a map.
names(Queues) -> maps:from_keys([amqqueue:get_name(Queue) || Queue <- Queues], true).

now_ms() -> erlang:monotonic_time(millisecond).
