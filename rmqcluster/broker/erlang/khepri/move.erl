%% Enables Khepri while guard.erl protects the plugins' data on every member, or waits for a move that already runs.
%% ReadPlugins runs plugin_tables.erl on the given nodes. GuardSource is the text of a call of guard.erl, in which the
%% variable Leader is unbound.
%%
%% Returns one of:
%% - #{running => true}: call again.
%% - #{members, answers}: the move was cancelled, because a table has rows or is not blocked, or a member did not
%%   answer.
%% - #{failed => Text}.
%% - #{} without these keys: Khepri is enabled.
%% The last three may also have `troubles`: the plugins that were not restarted, and the guards that failed.
fun(Members, ReadPlugins, GuardSource) ->
    Describe = fun(Term) -> unicode:characters_to_binary(io_lib:format("~0tP", [Term, 20])) end,
    GuardExpressions = element(2, erl_parse:parse_exprs(element(2, erl_scan:string(GuardSource)))),

    %% Enables the flag if every member's tables are blocked and empty. The pause lets a write end that began before the
    %% block.
    Enable = fun() ->
        timer:sleep(500),
        Answers = ReadPlugins(Members),
        Doubtful = [Node || {Node, #{tables := Tables}} <- maps:to_list(Answers),
            #{rows := Rows, holders := Holders, is_blocked := IsBlocked} <- Tables,
            not IsBlocked orelse lists:member(Node, Holders) andalso Rows =/= 0],
        case Doubtful ++ (Members -- maps:keys(Answers)) of
            [] -> case rabbit_feature_flags:enable(khepri_db) of ok -> #{}; Error -> #{failed => Describe(Error)} end;
            _ -> #{members => Members, answers => Answers} end end,

    %% Starts a guard on each member, enables the flag once all are ready, and then lets them finish.
    Move = fun() ->
        Bindings = [{'Leader', self()}],
        Guards = [spawn_monitor(Node, erl_eval, exprs, [GuardExpressions, Bindings]) || Node <- Members],
        Unready = [{node(Pid), GuardReply} || {Pid, _} <- Guards,
            GuardReply <- [receive {Pid, Reply} -> Reply after 20000 -> timeout end], GuardReply =/= ok],
        Outcome = case Unready of [] -> Enable(); _ -> #{failed => Describe({not_guarded, Unready})} end,
        [Pid ! finish || {Pid, _} <- Guards],
        Troubles = lists:append([receive
            {'DOWN', GuardMonitor, _, _, {ended, Failed}} -> Failed;
            {'DOWN', GuardMonitor, _, _, Crash} -> [{node(Pid), Crash}]
            after 120000 -> [{node(Pid), timeout}] end || {Pid, GuardMonitor} <- Guards]),
        Outcome#{troubles => lists:map(Describe, Troubles)} end,

    %% Directs the move in a process of its own, which outlives the caller. Its global name allows only one at a time.
    Lead = fun() ->
        group_leader(whereis(user), self()),
        exit({outcome, case global:register_name(rmqcluster_khepri_move, self()) of
            no -> #{running => true};
            yes -> case rabbit_feature_flags:is_enabled(khepri_db) of true -> #{}; false -> Move() end end}) end,

    LeaderMonitor = case global:whereis_name(rmqcluster_khepri_move) of
        undefined -> element(2, spawn_monitor(Lead)); RunningLeader -> monitor(process, RunningLeader) end,

    receive
        {'DOWN', LeaderMonitor, _, _, {outcome, Result}} -> Result;
        {'DOWN', LeaderMonitor, _, _, noproc} -> #{running => true};
        {'DOWN', LeaderMonitor, _, _, Reason} -> #{failed => Describe(Reason)}
        after 30000 -> #{running => true} end
end.
