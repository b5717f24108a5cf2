%% Runs the janitor's modules against stand-ins for a broker, and prints a line "NAME RESULT" for each case.
%% Arguments: the directory of the janitor's sources, and that of RabbitMQ's plugins.
-module(cases).
-mode(compile).
-export([main/1]).

main([Sources, Plugins]) ->
    code:add_pathsz(filelib:wildcard(Plugins ++ "/rabbit{,_common}-*/ebin")),
    logger:set_primary_config(level, none),
    [load(compile:file(Path, [binary, export_all, no_ssa_opt]))
        || Path <- filelib:wildcard(Sources ++ "/rmqcluster_*.erl")],
    stand_in_for_a_broker(),
    [io:format("~s ~0p~n", [element(2, erlang:fun_info(Case, name)), run(Case)]) || Case <- [
        fun reads_for_a_consumer/0, fun reads_for_a_publisher/0, fun misses_kept/0,
        fun unexpected_traces/0, fun drain_revived_at_once/0, fun drain_after_the_miss/0,
        fun questions_for_cancelled_consumers/0, fun scans_in_100_rounds/0, fun queue_that_is_listed_late/0,
        fun queue_while_removal_is_off/0, fun reminders_of_a_leader/0, fun reminders_of_a_former_leader/0,
        fun reminders_of_a_slow_leader/0, fun reminders_of_a_stopped_leader/0,
        fun writes_for_queues_that_others_removed/0, fun questions_in_three_searches/0, fun search_after_a_loss/0,
        fun unneeded_queues/0, fun declared_queues/0, fun awaited_queues/0, fun queues_with_publishers/0,
        fun queues_of_an_exited_broker/0, fun need_in_an_earlier_absence/0, fun consumer_of_a_kept_queue/0,
        fun notes_on_kept_queues/0, fun traces_in_a_flood/0]].

%% The cases.

reads_for_a_consumer() ->
    reads_of_connections(fun(Client) -> rmqcluster_janitor_clients:close_connection_of(Client, 1) end).

reads_for_a_publisher() ->
    reads_of_connections(fun(Client) -> reject(Client), rmqcluster_janitor_clients:free(#{}, long_ago()) end).

misses_kept() ->
    [ets:insert(rmqcluster_missed, {Number, 0, false}) || Number <- lists:seq(1, 49999)],
    [miss(self(), name(Number)) || Number <- lists:seq(1, 3)],
    ets:info(rmqcluster_missed, size).

unexpected_traces() ->
    OfName = {{'DOWN', name(1)}, make_ref(), process, {name, node()}, noproc},
    Downs = [{rabbit_mqtt_processor, handle_down, [Down, state]} || Down <- [other, OfName]],
    [rmqcluster_janitor_clients:note_call(self(), Call) || Call <- [other, {lists, sort, 1} | Downs]],
    ets:info(rmqcluster_missed, size) + ets:info(rmqcluster_rejected, size).

drain_revived_at_once() -> publisher_after_miss(true, false).
drain_after_the_miss() -> publisher_after_miss(false, true).

questions_for_cancelled_consumers() ->
    [Lost | Subscribed] = Clients = [client() || _ <- lists:seq(1, 20)],
    ets:insert(rabbit_khepri_queue, queue(1, self())),
    set(consumers, [{Channel, tag} || Channel <- Subscribed]),
    [ets:insert(rmqcluster_cancelled, {{Channel, name(1)}, 0}) || Channel <- Clients],
    settled(fun() -> rmqcluster_janitor_clients:free(#{name(1) => true}, 0) end),
    {count(consumers_asked), [Client || Client <- Clients, state_of(Client) =:= disconnected] =:= [Lost]}.

reminders_of_a_leader() -> reminded_rounds(fun(_) -> node() end).
reminders_of_a_former_leader() -> reminded_rounds(fun(_) -> other@nowhere end).
reminders_of_a_slow_leader() -> reminded_rounds(fun(Round) when Round < 5 -> timeout; (_) -> node() end).
reminders_of_a_stopped_leader() -> reminded_rounds(fun(Round) when Round < 5 -> noproc; (_) -> node() end).

scans_in_100_rounds() ->
    ets:insert(rabbit_khepri_queue, [queue(1, lost_pid(1)), queue(2, self())]),
    Absence = rmqcluster_janitor_peer:absence(lost@nowhere, shutdown),
    Scan = {rmqcluster_janitor_peer, classic_queues, 1},
    erlang:trace_pattern(Scan, true, [call_count]),
    rounds(100, Absence),
    {element(2, erlang:trace_info(Scan, call_count)), ets:info(rabbit_khepri_queue, size)}.

queue_that_is_listed_late() ->
    Absence = rounds(40, rmqcluster_janitor_peer:absence(lost@nowhere, shutdown)),
    ets:insert(rabbit_khepri_queue, queue(1, lost_pid(1))),
    rounds(32, Absence#{dead := [lost_pid(1)]}),
    ets:info(rabbit_khepri_queue, size).

queue_while_removal_is_off() ->
    ets:insert(rabbit_khepri_queue, queue(1, lost_pid(1))),
    application:set_env(rmqcluster, removes_queues, false),
    rounds(4, rmqcluster_janitor_peer:absence(lost@nowhere, shutdown)),
    application:unset_env(rmqcluster, removes_queues),
    ets:info(rabbit_khepri_queue, size).

writes_for_queues_that_others_removed() ->
    Queues = [queue(Number, lost_pid(Number)) || Number <- lists:seq(1, 200)],
    ets:insert(rabbit_khepri_queue, lists:sublist(Queues, 10)),
    rmqcluster_janitor_peer:remove(Queues),
    count(writes).

questions_in_three_searches() ->
    Pids = [spawn_link(timer, sleep, [infinity]) || _ <- lists:seq(1, 100)],
    ets:insert(rabbit_khepri_queue, [queue(Pid, Pid) || Pid <- Pids]),
    Queues = supervisor(other_questions, undefined, [supervisor(questions, rabbit_amqqueue, [Pid]) || Pid <- Pids]),
    set(vhost_supervisor, supervisor(other_questions, rabbit_amqqueue_sup_sup, [Queues])),
    lists:foldl(fun(_, Known) -> rmqcluster_janitor_orphans:search(Known) end, #{}, [1, 2, 3]),
    count(questions).

search_after_a_loss() ->
    [begin
        self() ! {Change, lost@nowhere},
        case rmqcluster_janitor_orphans:await_search(settled, erlang:monotonic_time(millisecond)) of
            settled -> settled;
            _ -> unsettled
        end
    end || Change <- [nodedown, nodeup]].

unneeded_queues() -> left_after(fun(_) -> ok end).
declared_queues() -> left_after(fun(_) -> use(queue_declared, [name(plain)]) end).
awaited_queues() -> left_after(fun(#{bound := Queue}) -> use(retry_wait, [Queue, function, function, 1]) end).
queues_with_publishers() -> left_after(fun(Queues) -> lists:foreach(fun publish/1, maps:values(Queues)) end).

need_in_an_earlier_absence() ->
    left_after(fun(_) ->
        use(queue_declared, [name(plain)]),
        rmqcluster_janitor_demand:forget(lost@nowhere),
        rmqcluster_janitor_demand:listen(lost@nowhere)
    end).

queues_of_an_exited_broker() ->
    cut_off(),
    rounds(2, rmqcluster_janitor_peer:absence(lost@nowhere, shutdown)),
    ets:info(rabbit_khepri_queue, size).

consumer_of_a_kept_queue() ->
    cut_off(),
    Client = client(),
    ets:insert(rmqcluster_cancelled, {{Client, name(plain)}, 0}),
    settled(fun() -> rounds(2, rmqcluster_janitor_peer:absence(lost@nowhere, noconnection)) end),
    {state_of(Client), ets:member(rabbit_khepri_queue, name(plain))}.

notes_on_kept_queues() ->
    left_after(fun(_) -> use(queue_declared, [name(plain)]) end),
    [hd(string:split(binary_to_list(Text), " of the")) || [_, _, Text] <- rmqcluster_janitor:notes()].

%% Returns whether declarations are traced once the job has fallen far behind, and after the next round.
traces_in_a_flood() ->
    cut_off(),
    Job = whereis(rmqcluster_janitor_demand),
    IsTraced = fun() ->
        await_idle(Job),
        erlang:trace_info({rabbit_core_metrics, queue_declared, 1}, meta) =:= {meta, Job}
    end,
    Absence = rounds(2, rmqcluster_janitor_peer:absence(lost@nowhere, noconnection)),
    true = IsTraced(),
    erlang:suspend_process(Job),
    [use(queue_declared, [name(Number)]) || Number <- lists:seq(1, 20000)],
    erlang:resume_process(Job),
    InFlood = IsTraced(),
    rounds(1, Absence),
    {InFlood, IsTraced()}.

%% Their steps.

%% Lets a majority lose a member with four kinds of temporary queues, and returns those by their kind.
cut_off() ->
    application:set_env(rmqcluster, removes_unreachable, true),
    register(rmqcluster_janitor, self()),
    [await_exit(Earlier) || Earlier <- [whereis(rmqcluster_janitor_demand)], is_pid(Earlier)],
    register(rmqcluster_janitor_demand, spawn_link(fun rmqcluster_janitor_demand:watch/0)),
    Kinds = [{1, exclusive, false, lost_pid(9)}, {2, plain, false, none}, {3, bound, false, none},
        {4, auto_delete, true, none}],
    Queues = maps:from_list([{Kind, amqqueue:new(
        name(Kind), lost_pid(Number), false, IsAutoDelete, Owner, [], <<"/">>, #{}, rabbit_classic_queue)}
        || {Number, Kind, IsAutoDelete, Owner} <- Kinds]),
    ets:insert(rabbit_khepri_queue, maps:values(Queues)),
    Queues.

%% Calls Use while a member is cut off. Returns the kinds of queues that remain, and those of them that block nobody.
left_after(Use) ->
    Queues = cut_off(),
    Absence = rounds(2, rmqcluster_janitor_peer:absence(lost@nowhere, noconnection)),
    await_idle(whereis(rmqcluster_janitor_demand)),
    Use(Queues),
    await_idle(whereis(rmqcluster_janitor_demand)),
    rounds(3, Absence),
    Harmless = rmqcluster_janitor_demand:blocking_nobody(lost@nowhere),
    Left = [Kind || Kind <- lists:sort(maps:keys(Queues)), ets:member(rabbit_khepri_queue, name(Kind))],
    {Left, [Kind || Kind <- Left, lists:member(amqqueue:get_pid(map_get(Kind, Queues)), Harmless)]}.

use(queue_declared, Arguments) -> apply(rabbit_core_metrics, queue_declared, Arguments);
use(retry_wait, Arguments) -> apply(rabbit_amqqueue, retry_wait, Arguments).

%% Publishes with RabbitMQ's own code, so that a change of its functions or its state shows.
publish(Queue) ->
    {ok, State} = rabbit_classic_queue:init(Queue),
    rabbit_classic_queue:deliver([{Queue, State}], message, #{}).

await_idle(Pid) ->
    Delivered = erlang:trace_delivered(all),
    receive {trace_delivered, all, Delivered} -> ok end,
    case process_info(Pid, [status, current_function, message_queue_len]) of
        [{_, waiting}, {_, {rmqcluster_janitor_demand, loop, 2}}, {_, 0}] -> ok;
        _ -> await_idle(Pid)
    end.

%% The functions of ETS that read the table of all connections while a client is disconnected.
reads_of_connections(Disconnect) ->
    Client = client(),
    OfConnections = [{'$1', [{'=:=', {hd, '$1'}, tracked_connection}], []}],
    erlang:trace_pattern({ets, '_', '_'}, OfConnections, [{meta, self()}]),
    settled(fun() -> spawn_link(fun() -> Disconnect(Client) end) end),  % a tracer's own calls are not traced
    erlang:trace_pattern({ets, '_', '_'}, false, [meta]),
    disconnected = state_of(Client),
    Delivered = erlang:trace_delivered(all),
    receive {trace_delivered, all, Delivered} -> ok end,
    {messages, Messages} = process_info(self(), messages),
    [Function || {trace_ts, _, call, {ets, Function, _}, _} <- Messages].

%% Returns the rounds in which a channel is reminded. NamedLeader says whom the queue names as its leader in a round.
reminded_rounds(NamedLeader) ->
    Queue = amqqueue:new(name(1), {group, node()}, true, false, none, [], <<"/">>, #{}, rabbit_quorum_queue),
    ets:insert(rabbit_khepri_queue, [Queue, queue(2, self())]),
    {Rounds, _} = lists:mapfoldl(fun(Round, Before) ->
        set(query_result, case NamedLeader(Round) of
            timeout -> {timeout, {group, node()}};
            noproc -> {error, noproc};
            Node -> {ok, {{1, 1}, [self()]}, {group, Node}}
        end),
        Schedule = rmqcluster_janitor_leaders:run_round(node(), Before),
        receive {'$gen_cast', {queue_event, _, _}} -> {[Round], Schedule} after 0 -> {[], Schedule} end
    end, #{}, lists:seq(1, 40)),
    lists:append(Rounds).

publisher_after_miss(IsDrainedAtMiss, IsDrainedLater) ->
    Client = client(),
    set(is_drained, IsDrainedAtMiss),
    settled(fun() -> miss(Client, name(1)), reject(Client) end),
    set(is_drained, IsDrainedLater),
    ets:update_element(rmqcluster_missed, ets:first(rmqcluster_missed), {2, long_ago()}),
    settled(fun rmqcluster_janitor_clients:free_after_drain/0),
    {state_of(Client), ets:info(rmqcluster_missed, size)}.

miss(Client, Name) ->
    Down = {{'DOWN', Name}, make_ref(), process, self(), noproc},
    rmqcluster_janitor_clients:note_call(Client, {rabbit_mqtt_processor, handle_down, [Down, state]}).

reject(Client) -> rmqcluster_janitor_clients:note_call(Client, {rabbit_mqtt_confirms, reject, [[1], state]}).

rounds(Count, Absence) ->
    lists:foldl(fun(_, Before) -> rmqcluster_janitor_peer:clean_up(Before) end, Absence, lists:seq(1, Count)).

long_ago() -> erlang:monotonic_time(second) - 60.

%% The stand-ins.

stand_in_for_a_broker() ->
    Lookup = fun(Name) ->
        case ets:lookup(rabbit_khepri_queue, Name) of [Queue] -> {ok, Queue}; [] -> {error, not_found} end
    end,
    Delete = fun(Name, _, _) -> add(writes), ets:delete(rabbit_khepri_queue, Name), ok end,
    stand_in(rabbit_db_queue, #{get => Lookup, delete_if => Delete}),
    stand_in(rabbit_amqqueue, #{consumers => fun(_) -> add(consumers_asked), value(consumers) end,
        retry_wait => fun(_, _, _, _) -> ok end}),
    stand_in(rabbit_core_metrics, #{queue_declared => fun(_) -> ok end}),
    stand_in(rabbit_db_binding, #{get_all_for_destination => fun(Name) -> [binding || Name =:= name(bound)] end}),
    stand_in(rabbit_nodes, #{list_members => fun() -> [node()] end}),
    stand_in(net_adm, #{names => fun(_) -> {error, timeout} end}),
    stand_in(mc, #{prepare => fun(_, Message) -> Message end, set_annotation => fun(_, _, Message) -> Message end}),
    stand_in(rabbit_guid, #{gen => fun() -> guid end}),
    stand_in(delegate, #{invoke_no_result => fun(_, _) -> ok end}),
    stand_in(ra, #{local_query => fun(_, _, _) -> value(query_result) end}),
    stand_in(rabbit_boot_state, #{get => fun() -> ready end}),
    stand_in(rabbit_khepri, #{get => fun(_) -> {ok, rmqcluster_janitor:boot_of(lost_pid(1))} end}),
    stand_in(rabbit_maintenance, #{is_being_drained_local_read => fun(_) -> value(is_drained) end}),
    stand_in(rabbit_vhost, #{list_names => fun() -> [<<"/">>] end}),
    stand_in(rabbit_vhost_sup_sup, #{get_vhost_sup => fun(_) -> {ok, value(vhost_supervisor)} end}).

stand_in(Module, Functions) ->
    Definitions = [begin
        persistent_term:put({Module, Name}, Function),
        {arity, Arity} = erlang:fun_info(Function, arity),
        Arguments = lists:join(",", [[Letter] || Letter <- lists:sublist("ABCD", Arity)]),
        io_lib:format("~s(~s) -> (persistent_term:get({~s, ~s}))(~s).", [Name, Arguments, Module, Name, Arguments])
    end || {Name, Function} <- maps:to_list(Functions)],
    Forms = [element(2, erl_parse:parse_form(element(2, erl_scan:string(lists:flatten(Text)))))
        || Text <- Definitions],
    load(compile:forms([{attribute, 1, module, Module} | Forms], [export_all])).

load({ok, Module, Code}) ->
    code:unstick_mod(Module),
    {module, Module} = code:load_binary(Module, "", Code).

%% A connection of MQTT 3.1.1, which RabbitMQ closes with a message.
client() ->
    Client = spawn_link(fun() -> receive never -> ok end end),
    Details = [{name, make_ref()}, {node, node()}, {pid, Client}, {protocol, {'MQTT', {3, 1, 1}}}],
    ets:insert(connection_created, {Client, Details}),
    ets:insert(tracked_connection, rabbit_connection_tracking:tracked_connection_from_connection_created(Details)),
    Client.

state_of(Client) ->
    case process_info(Client, messages) of
        {_, [{shutdown, _}]} -> disconnected;
        {_, []} -> connected
    end.

supervisor(Counter, Id, Children) ->
    spawn_link(fun Answer() ->
        receive {'$gen_call', From, which_children} -> add(Counter) end,
        gen_server:reply(From, [{Id, Child, worker, []} || Child <- Children]),
        Answer()
    end).

name(Term) -> {resource, <<"/">>, queue, term_to_binary(Term)}.
queue(Term, Pid) -> amqqueue:new(name(Term), Pid, false, false, Pid, [], <<"/">>, #{}, rabbit_classic_queue).
lost_pid(Number) -> binary_to_term(<<131, 88, 119, 12, "lost@nowhere", Number:32, 0:32, 1:32>>).

set(Key, Value) -> ets:insert(broker, {Key, Value}).
value(Key) -> ets:lookup_element(broker, Key, 2).
add(Counter) -> ets:update_counter(broker, Counter, 1, {Counter, 0}).
count(Counter) -> ets:update_counter(broker, Counter, 0, {Counter, 0}).

%% Runs a case with empty tables, which end with its process.
run(Case) ->
    {_, Monitor} = spawn_monitor(fun() ->
        [ets:new(Table, [named_table, public]) || Table <- [broker, channel_created, connection_created]],
        [ets:new(Table, [named_table, public, {keypos, 2}]) || Table <- [tracked_connection, rabbit_khepri_queue]],
        ets:new(rmqcluster_notes, [named_table, public, ordered_set]),
        rmqcluster_janitor_clients:new(),
        rmqcluster_janitor_demand:new(),
        application:unset_env(rmqcluster, removes_unreachable),
        exit({result, Case()})
    end),
    receive
        {'DOWN', Monitor, _, _, {result, Result}} -> Result;
        {'DOWN', Monitor, _, _, Crash} -> {crashed, Crash}
    end.

%% Calls the function, and waits for all processes that it has started.
settled(Function) ->
    Before = processes(),
    Function(),
    await_exits(Before).

await_exits(Before) ->
    case processes() -- Before of
        [] -> ok;
        [Pid | _] -> await_exit(Pid), await_exits(Before)
    end.

await_exit(Pid) ->
    Monitor = monitor(process, Pid),
    receive {'DOWN', Monitor, _, _, _} -> ok end.
