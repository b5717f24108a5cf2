%% Shovels of this member. With the protocol `local` they have neither connection nor channel, so the gate stops them.
-module(rmqcluster_shovels).
-export([keep_stopped/1, describe/0]).
-import(rmqcluster_tools, [find/2, in_parallel/2]).

%% For a process that is linked to the gate.
keep_stopped(VHost) -> keep_stopped(VHost, []).

keep_stopped(VHost, Seen) ->
    Next = try stop_new(VHost, Seen) catch _:_ -> Seen end,  % an exit would take the gate with it
    ets:delete(rmqcluster_gate, stopping_shovels),
    timer:sleep(100),
    keep_stopped(VHost, Next).

%% Returns the workers that need no second look.
stop_new(VHost, Seen) ->
    Workers = workers(),
    New = [{Worker, Config} || {Worker, #{} = Config} <- configs(Workers -- Seen)],
    Stopping = [stop(Worker) || {Worker, Config} <- New, lists:member(VHost, local_vhosts(Config))],
    [receive {'DOWN', Monitor, _, _, _} -> ok after 5000 -> ok end || Monitor <- Stopping],
    [Worker || {Worker, _} <- New] ++ (Seen -- (Seen -- Workers)).

%% Its supervisor is held still, and so restarts it when the gate ends, however that happens.
stop({Supervisor, Worker}) ->
    spawn_link(fun() ->
        Holder = self(),
        Stop = fun(State) ->
            catch sys:terminate(Worker, {shutdown, restart}, 5000),
            rmqcluster_fence:parked(Holder, State)
        end,
        catch sys:replace_state(Supervisor, Stop, infinity)
    end),
    monitor(process, Worker).

%% Each with a vhost that it is known to use: a network address does not show which cluster it is.
describe() ->
    [{VHost, #{name => name(Name), is_local => lists:member(VHost, local_vhosts(Config)),
        restarts => restarts(Supervisor, Name), counts => maps:get(delete_after, Source, never) =/= never}}
        || {{Supervisor, _}, #{name := Name, source := Source} = Config} <- configs(workers()),
        VHost <- lists:usort(local_vhosts(Config) ++ [Used || {_, amqp_params_direct, Used} <- ends(Config)])].

name({VHost, Name}) -> <<Name/binary, " of ", VHost/binary>>;
name(Static) -> atom_to_binary(Static).

restarts(Supervisor, Name) ->
    case catch gen_server:call(Supervisor, {get_childspec, Name}, 5000) of
        {ok, #{restart := Restart}} -> Restart =/= temporary;
        _ -> null
    end.

local_vhosts(Config) -> [VHost || {rabbit_local_shovel, _, VHost} <- ends(Config)].

ends(Config) ->
    [{Module, element(1, Parameters), element(4, Parameters)}
        || #{module := Module, uris := Uris} <- maps:values(Config), Uri <- Uris,
        {ok, Parameters} <- [catch amqp_uri:parse(plain(Uri))]].

plain({_, _} = Obfuscated) -> rabbit_data_coercion:to_list(credentials_obfuscation:decrypt(Obfuscated));  % from 4.3
plain(Uri) -> Uri.

%% One that is still connecting does not answer.
configs(Workers) ->
    Ask = fun({_, Worker}) ->
        [State | _] = find(state, sys:get_state(Worker, 1000)),
        (rabbit_shovel_worker:get_internal_config(State))#{name => element(2, State)}  % with its vhost
    end,
    lists:zip(Workers, in_parallel(fun(Worker) -> catch Ask(Worker) end, Workers)).

%% Each with its supervisor. By their links, since a supervisor that is held still answers no question.
workers() -> lists:append([below(Top) || Top <- [whereis(rabbit_shovel_sup)], is_pid(Top)]).

below(Parent) ->
    Children = [Pid || {links, Links} <- [process_info(Parent, links)], Pid <- Links, is_pid(Pid), node(Pid) =:= node(),
        parent(Pid) =:= Parent],
    lists:append([case is_worker(Child) of true -> [{Parent, Child}]; false -> below(Child) end || Child <- Children]).

parent(Pid) -> case process_info(Pid, parent) of {parent, Parent} -> Parent; undefined -> none end.

is_worker(Pid) -> element(1, proc_lib:translate_initial_call(Pid)) =:= rabbit_shovel_worker.
