%% Watches one other member. While it is away, removes its temporary queues, and frees this broker's clients of them.
-module(rmqcluster_janitor_peer).
-export([watch/1]).
-export([remove_record/1]).  % for a test
-import(rmqcluster_janitor, [attempt/2]).

answer_ms() -> 500.  % Celery gives up two seconds after it has lost its member
late_rejections_ms() -> 15000.  % a publish to a silent member fails only when the attempt to connect does
removed_at_once() -> 50.
rounds_between_scans_max() -> 32.

%% Returns when the node is no longer a member.
watch(Node) ->
    Monitor = monitor(process, {rabbit_sup, Node}),
    Reason = receive {'DOWN', Monitor, _, _, Why} -> Why end,
    follow(absence(Node, Reason), 100).

absence(Node, Reason) ->
    Since = erlang:monotonic_time(second) - 5,  % publishers may have learnt of the loss first
    Queues = attempt(fun() -> classic_queues(Node) end, []),
    Dead = case Reason of noconnection -> []; _ -> pids(Queues) end,
    %% STOMP's subscriptions can be durable and auto-delete. They stay, but their consumers go on under a new name.
    IsReplaceable = fun(Queue) -> rmqcluster_janitor:is_temporary(Queue) orelse amqqueue:is_auto_delete(Queue) end,
    Absence = #{node => Node, since => Since, dead => Dead, classic => names(Queues), replaceable => #{},
        frees_until => now_ms(), unreported => 0, round => 1, remaining => []},
    noting(lists:filter(IsReplaceable, Queues), Absence).

%% The first pause lets the other members note the queues before they are gone.
follow(#{node := Node, classic := Classic, replaceable := Replaceable} = Absence, PauseMs) ->
    timer:sleep(PauseMs),
    case attempt(fun() -> presence(Node) end, away) of
        away -> follow(attempt(fun() -> clean_up(Absence) end, Absence), min(2 * PauseMs, 1000));
        back -> free_clients(maps:merge(Classic, Replaceable), Absence), watch(Node);
        forgotten -> free_clients(maps:merge(Classic, Replaceable), Absence)
    end.

presence(Node) ->
    IsBack = lists:member(Node, nodes()) andalso rpc:call(Node, rabbit_boot_state, get, [], answer_ms()) =:= ready,
    Members = rabbit_nodes:list_members(),
    case Members =:= [] orelse lists:member(Node, Members) of  % the list is empty if it cannot be read
        true when IsBack -> back;
        true -> away;
        false -> forgotten
    end.

clean_up(#{replaceable := Replaceable, frees_until := FreesUntil, round := Round} = Before) ->
    Queues = lists:filter(fun rmqcluster_janitor:is_temporary/1, remaining_queues(Before)),
    Absence = Before#{round := Round + 1, remaining := Queues},
    case Queues of
        [] -> now_ms() < FreesUntil andalso free_clients(Replaceable, Absence), report(Absence);
        _ -> remove(in_own_order(removable(Queues, Absence))), noting(Queues, Absence)
    end.

%% Scans all queues in rounds 1, 2, 4 and so on, since the metadata here may lag behind what the member declared last.
%% The other rounds look up only the queues that remained.
remaining_queues(#{node := Node, round := Round, remaining := Remaining}) ->
    case Round band (Round - 1) =:= 0 orelse Round rem rounds_between_scans_max() =:= 0 of
        true -> classic_queues(Node);
        false -> lists:filter(fun is_recorded/1, Remaining)
    end.

%% A cache that is being rebuilt says no, and the next scan finds the queue again.
is_recorded(Queue) ->
    case rabbit_db_queue:get(amqqueue:get_name(Queue)) of
        {ok, Recorded} -> amqqueue:get_pid(Recorded) =:= amqqueue:get_pid(Queue);
        {error, not_found} -> false
    end.

noting([], Absence) -> Absence;
noting(Queues, #{replaceable := Names, unreported := Count} = Absence) ->
    rmqcluster_janitor_namesakes:guard(Queues),
    Absence#{replaceable := maps:merge(Names, names(Queues)), frees_until := now_ms() + late_rejections_ms(),
        unreported := max(Count, length(lists:filter(fun rmqcluster_janitor:is_temporary/1, Queues)))}.

%% By what is gone, not by the replies: a deletion can take effect although its reply is lost with the store's leader.
report(#{node := Node, unreported := Count} = Absence) ->
    Count > 0 andalso rmqcluster_janitor:note(cleanup, "saw ~b of the temporary queues of ~ts removed", [Count, Node]),
    Absence#{unreported := 0}.

free_clients(Names, #{since := Since}) -> attempt(fun() -> rmqcluster_janitor_clients:free(Names, Since) end, ok).

classic_queues(Node) ->
    [Queue || Queue <- rmqcluster_janitor:select_queues(Node, '$_'), amqqueue:get_type(Queue) =:= rabbit_classic_queue].

%% The queues were listed before the member is judged, so none of them is of a later boot.
removable(Queues, #{node := Node, dead := Dead}) ->
    IsLost = pids(Queues) -- Dead =:= []
        orelse (rmqcluster_janitor:removes_unreachable() andalso is_unreachable(Node))
        orelse has_exited(Node),
    [Queue || IsLost, Queue <- rmqcluster_janitor:looked_after(Queues)].

%% A majority has to say so, or a member that was cut off itself would remove the queues of all others.
%% Each needs a janitor: if the member returns, its old queue may delete a new one of the same name anywhere.
is_unreachable(Node) ->
    within(fun() -> net_kernel:connect_node(Node) end),
    is_missed_by_majority(Node) andalso all_present_say(whereis, [rmqcluster_janitor], fun erlang:is_pid/1).

is_missed_by_majority(Node) ->
    Members = rabbit_nodes:list_members(),
    Members =/= [] andalso 2 * length(present()) > length(Members)
        andalso all_present_say(nodes, [], fun(Seen) -> not lists:member(Node, Seen) end).

present() -> [Member || Member <- rabbit_nodes:list_members(), lists:member(Member, [node() | nodes()])].

all_present_say(Function, Arguments, IsRight) ->
    Replies = erpc:multicall(present(), erlang, Function, Arguments, answer_ms()),
    Replies =/= [] andalso lists:all(fun({ok, Value}) -> IsRight(Value); (_) -> false end, Replies).

%% The port mapper of its host answers, and no longer has its name. A restarted one lacks it too, for a minute.
has_exited(Node) ->
    [Name, Host] = string:split(atom_to_list(Node), "@"),
    case is_missed_by_majority(Node) andalso within(fun() -> net_adm:names(Host) end) of
        {ok, Names} -> not lists:keymember(Name, 1, Names);
        _ -> false
    end.

%% All members remove at once. Each takes another order and skips what is gone, so most queues cost only one write.
in_own_order(Queues) ->
    Ranked = [{erlang:phash2({node(), amqqueue:get_name(Queue)}), Queue} || Queue <- Queues],
    [Queue || {_, Queue} <- lists:sort(Ranked)].

remove([]) -> ok;
remove(Queues) ->
    {Batch, Rest} = lists:split(min(removed_at_once(), length(Queues)), Queues),
    Requests = [erpc:send_request(node(), fun() -> remove_record(Queue) end) || Queue <- Batch, is_recorded(Queue)],
    Replies = [try erpc:receive_response(Request, 60000) catch _:Reason -> Reason end || Request <- Requests],
    [] = lists:usort(Replies) -- [removed, gone],
    remove(Rest).

%% Only while the record still has this process: a client may have declared the name again.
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
names(Queues) -> maps:from_keys([amqqueue:get_name(Queue) || Queue <- Queues], true).

now_ms() -> erlang:monotonic_time(millisecond).
