%% Enables Khepri while a guard protects the plugins' data on every member. broker/node/khepri_move.py explains why.
-module(rmqcluster_khepri_move).
-export([plugins_in_use/0, move/0, guard/1]).

director_name() -> 'rmqcluster_khepri_move'.
waiting_ms() -> 30000.
guarding_ms() -> 20000.
restarting_ms() -> 120000.
last_write_ms() -> 500.
orphaned_ms() -> 5000.

%% Reports the plugins that a move to Khepri concerns.
%% - `answers`: what the plugins keep on each member.
%% - `exchanges`: [Plugin, Type, Count] for each exchange type of a plugin that some exchange has, except internal ones.
%% - `brought_by`: for each plugin in use, itself and the plugins that depend on it.
plugins_in_use() ->
    Members = rmqcluster_metadata:members(),
    Types = [Type || Exchange <- rabbit_exchange:list(),
        [{_, Type}, {_, false}] <- [rabbit_exchange:info(Exchange, [type, internal])]],
    Provided = [[App, Type, Count] || {Type, Module} <- rabbit_registry:lookup_all(exchange),
        Count <- [length([Used || Used <- Types, Used =:= Type])], Count > 0,
        {ok, App} <- [application:get_application(Module)], App =/= rabbit],
    Answers = rmqcluster_plugin_tables:ask(Members),
    InUse = [App || [App, _, _] <- Provided]
        ++ [App || #{plugins := Rows} <- maps:values(Answers), #{name := App} <- Rows],
    Installed = rabbit_plugins:list(element(2, application:get_env(rabbit, plugins_dir))),
    #{members => Members, answers => Answers, exchanges => Provided,
      brought_by => maps:from_list([{App, rabbit_plugins:dependencies(true, [App], Installed)} || App <- InUse])}.

%% Begins the move, or waits for one that already runs. Returns one of:
%% - #{running => true}: call again.
%% - #{members, answers}: the move was cancelled, because a table has rows or is not blocked, or a member did not
%%   answer.
%% - #{failed => Text}.
%% - #{} without these keys: Khepri is enabled.
%% The last three may also have `troubles`: the plugins that were not restarted, and the guards that failed.
move() ->
    Monitor = case global:whereis_name(director_name()) of
        undefined -> element(2, spawn_monitor(fun direct/0));
        Director -> monitor(process, Director)
    end,
    receive
        {'DOWN', Monitor, _, _, {outcome, Outcome}} -> Outcome;
        {'DOWN', Monitor, _, _, noproc} -> #{running => true};
        {'DOWN', Monitor, _, _, Reason} -> #{failed => text(Reason)}
    after waiting_ms() -> #{running => true}
    end.

%% Directs the move in a process of its own, which outlives the caller. Its global name allows only one at a time.
direct() ->
    group_leader(whereis(user), self()),
    global:register_name(director_name(), self()) =:= yes orelse exit({outcome, #{running => true}}),
    rabbit_feature_flags:is_enabled(khepri_db) andalso exit({outcome, #{}}),
    exit({outcome, guarded_move(rmqcluster_metadata:members())}).

%% Starts a guard on each member, enables the flag once all are ready, and then lets them finish. The guard of a member
%% that did not get this module never becomes ready.
guarded_move(Members) ->
    _ = rmqcluster_code:copy(rmqcluster_khepri_move, Members),
    Guards = [spawn_monitor(Node, rmqcluster_khepri_move, guard, [self()]) || Node <- Members],
    Outcome = case [{node(Pid), Reply} || {Pid, _} <- Guards, Reply <- [readiness(Pid)], Reply =/= ok] of
        [] -> enable(Members);
        Unready -> #{failed => text({not_guarded, Unready})}
    end,
    _ = [Pid ! finish || {Pid, _} <- Guards],
    Outcome#{troubles => lists:map(fun text/1, lists:flatmap(fun troubles/1, Guards))}.

readiness(Guard) -> receive {Guard, Reply} -> Reply after guarding_ms() -> timeout end.

troubles({Guard, Monitor}) ->
    receive
        {'DOWN', Monitor, _, _, {ended, Failures}} -> Failures;
        {'DOWN', Monitor, _, _, Crash} -> [{node(Guard), Crash}]
    after restarting_ms() -> [{node(Guard), timeout}]
    end.

%% Enables the flag if every member's tables are blocked and empty. The pause lets a write end that began before the
%% block.
enable(Members) ->
    timer:sleep(last_write_ms()),
    Answers = rmqcluster_plugin_tables:ask(Members),
    Doubtful = [Node || {Node, #{tables := Tables}} <- maps:to_list(Answers),
        #{rows := Rows, holders := Holders, is_blocked := IsBlocked} <- Tables,
        not IsBlocked orelse lists:member(Node, Holders) andalso Rows =/= 0],
    case Doubtful ++ (Members -- maps:keys(Answers)) of
        [] -> case rabbit_feature_flags:enable(khepri_db) of ok -> #{}; Error -> #{failed => text(Error)} end;
        _ -> #{members => Members, answers => Answers}
    end.

text(Term) -> unicode:characters_to_binary(io_lib:format("~0tP", [Term, 20])).

%% Protects this member's plugin data during the move, which stops Mnesia and deletes the files that RabbitMQ does not
%% know. It exits with {ended, Failures}, which lists the plugins that could not be restarted.
guard(Director) ->
    Monitor = monitor(process, Director),
    #{tables := Unmigrated, plugins := Plugins} = rmqcluster_plugin_tables:local(),
    Tables = [Name || #{name := Name} <- Unmigrated],
    Links = link_dets_files(rabbit:data_dir()),
    Director ! {self(), catch lists:foreach(fun block_writers/1, Tables)},
    receive
        finish -> ok;
        {'DOWN', Monitor, _, _, _} -> timer:sleep(orphaned_ms())
    end,
    _ = [begin file:make_link(Link, File), file:delete(Link) end || {File, Link} <- Links],
    exit({ended, release_writers(mnesia:system_info(is_running), Tables, Plugins)}).

%% Keeps a hard link to each open dets file, such as MQTT's retained messages, in `msg_stores`, which RabbitMQ spares.
link_dets_files(Directory) ->
    Links = [{File, filename:join([Directory, "msg_stores", filename:basename(File)])}
        || Store <- dets:all() -- mnesia:system_info(tables), File <- [dets:info(Store, filename)],
           is_list(File), filename:dirname(File) =:= Directory],
    _ = [begin file:delete(Link), ok = file:make_link(File, Link) end || {File, Link} <- Links],
    Links.

block_writers(Table) ->
    ok = mnesia_tm:block_tab(Table),
    mnesia_controller:block_table(Table).

%% If Mnesia still runs, there was no move, and the writers go on. Otherwise they would wait for ever, so they are
%% killed and the plugins restarted.
release_writers(yes, Tables, _) ->
    _ = [catch mnesia_tm:unblock_tab(Table) || Table <- Tables],
    [];
release_writers(_, _, Plugins) ->
    _ = [exit(Writer, kill) || Writer <- processes(),
        {current_function, {mnesia_tm, rec, _}} <- [process_info(Writer, current_function)]],
    [{node(), App, Result} || #{name := App} <- Plugins, Result <- [restart(App)], Result =/= ok].

restart(App) ->
    catch rabbit:stop_apps([App]),
    catch rabbit:start_apps([App]).
