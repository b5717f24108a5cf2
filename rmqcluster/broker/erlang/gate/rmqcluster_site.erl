%% Keeps the state of a site, which cluster/core/sites.py describes, and runs this member's *gate*.
%%
%% The state is in Khepri, outside RabbitMQ's own tree. So it is replicated and in no export, and no account can change
%% it. The gate is a process that follows it, and lets rmqcluster_site_hooks.erl keep applications out unless the site
%% serves. Its *phase* is the site's role, or `asking`: after a start of all members, it waits until the backup service
%% has asked the destination whether another site has taken over.
-module(rmqcluster_site).
-export([install/0, phase/0, await/2, read/0, swap/2, admit/0, in_role/2, report/1]).

-rabbit_boot_step({rmqcluster_site, [{description, "keep applications out of a site that does not serve"},
    {mfa, {rmqcluster_site, install, []}}, {requires, core_initialized}, {enables, recovery}]}).

path() -> [rmqcluster, site].
answer_ms() -> 5000.
asking_ms() -> 60000.  % after the end of the boot. A backup's outage must not stop a cluster.
open_poll_ms() -> 2000.  % A change is also announced, so this is for a member that was cut off.
closed_poll_ms() -> 250.

%% The boot step. It runs again whenever the application `rabbit` is started.
install() ->
    try
        #{<<"admitted">> := Admitted, <<"founds_standby">> := FoundsStandby} =
            rabbit_json:decode(list_to_binary(os:getenv("RMQCLUSTER_GATE"))),
        persistent_term:put('rmqcluster_site_admitted', Admitted),
        whereis(rmqcluster_site) =:= undefined andalso register(rmqcluster_site, spawn(fun start/0)),
        _ = (catch rmqcluster_metadata:catch_up(2 * answer_ms())),
        FoundsStandby andalso stored() =:= #{} andalso store(#{<<"role">> => <<"standby">>, <<"serial">> => 1}),
        _ = call(booting),
        ok
    catch _:Reason ->
        logger:error("rmqcluster cannot keep applications out of a site that does not serve: ~0tP", [Reason, 14])
    end.

phase() -> persistent_term:get('rmqcluster_site_phase', serving).

%% Returns this member's phase as soon as it is not the Known one, or else after Ms.
await(Known, Ms) ->
    Alias = alias([reply]),
    rmqcluster_site ! {watch, Alias, Known},
    receive {Alias, Phase} -> Phase after Ms -> unalias(Alias), phase() end.

%% Returns the `state`, whether any member `is_asking`, and whether the site `is_quiet`: no application is connected to
%% any member that runs, and none can be. Returns null unless the metadata is in Khepri.
read() ->
    case rmqcluster_metadata:is_khepri() of
        true ->
            ok = rmqcluster_metadata:catch_up(answer_ms()),
            Reports = reports(none),
            #{state => stored(), is_asking => lists:keymember(asking, 1, Reports),
                is_quiet => lists:all(fun({Phase, Clients}) -> not is_open(Phase) andalso Clients =:= 0 end, Reports)};
        false -> null
    end.

%% Replaces the state with New if it still has this serial number, and tells whether it has.
swap(Serial, New) ->
    IsSwapped = locked(fun(State) -> maps:get(<<"serial">>, State, 0) =:= Serial andalso store(New) end),
    _ = reports(refresh),
    IsSwapped.

%% Ends the phase `asking` on all members.
admit() -> _ = reports(admit), null.

%% Calls Fun if the site has this role, which cannot change meanwhile. Otherwise it fails.
in_role(Role, Fun) -> locked(fun(#{<<"role">> := Present}) when Present =:= Role -> Fun() end).

locked(Fun) ->
    Run = fun() -> ok = rmqcluster_metadata:catch_up(answer_ms()), {ok, Fun(stored())} end,
    {ok, Result} = global:trans({rmqcluster_site, self()}, Run, [node() | nodes()], 8),
    Result.

stored() ->
    case rmqcluster_metadata:is_khepri() andalso khepri:get(rabbit_khepri:get_store_id(), path()) of
        {ok, #{} = State} -> State;
        {error, {khepri, node_not_found, _}} -> #{};
        false -> #{}
    end.

store(State) -> ok = khepri:put(rabbit_khepri:get_store_id(), path(), State, #{timeout => answer_ms()}), true.

%% Gives each connected member's gate this order, and returns their reports. One that does not answer counts as open.
reports(Order) ->
    Members = [Node || Node <- [node() | nodes()], lists:member(Node, rmqcluster_metadata:members())],
    [case Reply of {ok, Report} -> Report; _ -> {serving, unknown} end
        || Reply <- erpc:multicall(Members, rmqcluster_site, report, [Order], 2 * answer_ms())].

%% Returns this member's phase, and the number of applications' connections if it should have none.
report(Order) ->
    Order =:= refresh andalso rmqcluster_metadata:catch_up(answer_ms()),
    Phase = case Order of none -> phase(); _ -> call(Order) end,
    {Phase, case is_open(Phase) of true -> unknown; false -> length(rmqcluster_site_hooks:clients()) end}.

is_open(Phase) -> Phase =:= serving orelse Phase =:= asking.

call(Order) ->
    Alias = alias([reply]),
    rmqcluster_site ! {Order, Alias},
    receive {Alias, Phase} -> Phase after 2 * answer_ms() -> error(timeout) end.

%% The gate

start() ->
    group_leader(whereis(init), self()),  % or it would end with the application
    loop(no, []).

%% Asking is `no`, `booting`, or the monotonic time at which the gate stops asking.
loop(Asking, Watchers) ->
    PollMs = case phase() of serving -> open_poll_ms(); _ -> closed_poll_ms() end,
    {Next, Waiting} = receive
        {watch, Alias, Known} -> {Asking, [{Alias, Known} | lists:sublist(Watchers, 3)]};
        {booting, Alias} -> {booting, [{Alias, none} | Watchers]};
        {admit, Alias} -> {no, [{Alias, none} | Watchers]};
        {refresh, Alias} -> {Asking, [{Alias, none} | Watchers]}
    after PollMs -> {Asking, Watchers}
    end,
    StillAsking = try follow(timed(Next)) catch _:_ -> Next end,
    Phase = phase(),
    {Unchanged, Told} = lists:partition(fun({_, Word}) -> Word =:= atom_to_binary(Phase) end, Waiting),
    [Watcher ! {Watcher, Phase} || {Watcher, _} <- Told],
    loop(StillAsking, Unchanged).

timed(no) -> no;
timed(booting) -> case is_booted() of true -> now_ms() + asking_ms(); false -> booting end;
timed(Until) -> case now_ms() < Until of true -> Until; false -> no end.

%% Brings the phase into line with the state, and returns whether the gate goes on asking.
follow(Asking) ->
    Phase = case catch stored() of
        #{<<"role">> := Role} when Role =/= <<"serving">> -> binary_to_atom(Role);
        #{<<"asks">> := true} when Asking =/= no -> case is_worth_asking() of true -> asking; false -> serving end;
        #{} -> serving;
        _ when Asking =/= no -> asking;
        _ -> case phase() of asking -> serving; Unchanged -> Unchanged end
    end,
    Before = phase(),
    Phase =:= Before orelse persistent_term:put('rmqcluster_site_phase', Phase),
    _ = (catch rmqcluster_site_hooks:follow(Before, Phase)),
    case Phase of asking -> Asking; _ -> no end.

%% Nobody would answer if the backup service was removed. And a member that serves has been told already.
is_worth_asking() ->
    Serves = fun(Node) ->
        Call = fun(Module, Function, Arguments) -> catch erpc:call(Node, Module, Function, Arguments, 1000) end,
        Call(rabbit_boot_state, get, []) =:= ready
            andalso Call(persistent_term, get, ['rmqcluster_site_phase', serving]) =:= serving
    end,
    rmqcluster_parameters:value(<<"rmqcluster_points">>) =/= <<>> andalso not lists:any(Serves, nodes()).

is_booted() -> rabbit_boot_state:get() =:= ready.

now_ms() -> erlang:monotonic_time(millisecond).
