%% Enables Khepri, or waits for the move that runs. GuardSource is a call of guard.erl with the variable Leader.
%% The pause lets a write end that began before the block.
fun(Members, ReadPlugins, GuardSource) ->
    Words = fun(Term) -> unicode:characters_to_binary(io_lib:format("~0tP", [Term, 20])) end,
    Guarding = element(2, erl_parse:parse_exprs(element(2, erl_scan:string(GuardSource)))),

    Enable = fun() ->
        timer:sleep(500),
        Answers = ReadPlugins(Members),
        Doubtful = [Node || {Node, #{tables := Tables}} <- maps:to_list(Answers),
            #{rows := Rows, holders := Holders, is_blocked := IsBlocked} <- Tables,
            not IsBlocked orelse lists:member(Node, Holders) andalso Rows =/= 0],
        case Doubtful ++ (Members -- maps:keys(Answers)) of
            [] -> case rabbit_feature_flags:enable(khepri_db) of ok -> #{}; Error -> #{failed => Words(Error)} end;
            _ -> #{members => Members, answers => Answers} end end,

    Move = fun() ->
        Bindings = [{'Leader', self()}],
        Guards = [spawn_monitor(Node, erl_eval, exprs, [Guarding, Bindings]) || Node <- Members],
        Unready = [{node(Pid), Said} || {Pid, _} <- Guards,
            Said <- [receive {Pid, Reply} -> Reply after 20000 -> timeout end], Said =/= ok],
        Outcome = case Unready of [] -> Enable(); _ -> #{failed => Words({not_guarded, Unready})} end,
        [Pid ! finish || {Pid, _} <- Guards],
        Troubles = lists:append([receive
            {'DOWN', Watch, _, _, {ended, Failed}} -> Failed;
            {'DOWN', Watch, _, _, Crash} -> [{node(Pid), Crash}]
            after 120000 -> [{node(Pid), timeout}] end || {Pid, Watch} <- Guards]),
        Outcome#{troubles => lists:map(Words, Troubles)} end,

    Lead = fun() ->
        group_leader(whereis(user), self()),
        exit({outcome, case global:register_name(rmqcluster_khepri_move, self()) of
            no -> #{running => true};
            yes -> case rabbit_feature_flags:is_enabled(khepri_db) of true -> #{}; false -> Move() end end}) end,

    Leading = case global:whereis_name(rmqcluster_khepri_move) of
        undefined -> element(2, spawn_monitor(Lead)); Earlier -> monitor(process, Earlier) end,

    receive
        {'DOWN', Leading, _, _, {outcome, Ended}} -> Ended;
        {'DOWN', Leading, _, _, noproc} -> #{running => true};
        {'DOWN', Leading, _, _, Died} -> #{failed => Words(Died)}
        after 30000 -> #{running => true} end
end.
