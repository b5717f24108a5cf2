%% Finds and describes this member's shovels, and stops the local ones during a conversion.
%% A shovel with the protocol `local` has neither a connection nor a channel, so the fence (rmqcluster_fence) cannot
%% keep it out like other clients. Here, a worker is {Supervisor, Pid} of a shovel's process.
-module(rmqcluster_shovels).
-export([keep_stopped/1, describe/0]).
-import(rmqcluster_tools, [find/2, in_parallel/2]).

%% Keeps stopping the local shovels that use this vhost, for ever. It runs in a process that is linked to the gate.
%% The gate sets the flag `stopping_shovels` in its ETS table before it starts this process. The flag means that the
%% first pass over the shovels has not ended yet, and rmqcluster_fence:raise_gate/1 waits until it is gone. It is
%% deleted even if that pass fails, and never set again, although the passes go on.
keep_stopped(VHost) -> keep_stopped(VHost, []).

keep_stopped(VHost, Checked) ->
    Next = try stop_new(VHost, Checked) catch _:_ -> Checked end,  % A crash would end the gate too.
    ets:delete(rmqcluster_gate, stopping_shovels),
    timer:sleep(100),
    keep_stopped(VHost, Next).

%% Stops the vhost's local shovels among the workers not checked yet. Returns the workers that need no further check.
stop_new(VHost, Checked) ->
    Workers = workers(),
    New = [{Worker, Config} || {Worker, #{} = Config} <- configs(Workers -- Checked)],
    Monitors = [stop(Worker) || {Worker, Config} <- New, lists:member(VHost, local_vhosts(Config))],
    [receive {'DOWN', Monitor, _, _, _} -> ok after 5000 -> ok end || Monitor <- Monitors],
    [Worker || {Worker, _} <- New] ++ (Checked -- (Checked -- Workers)).

%% Ends a shovel's worker, and returns a monitor of it.
%% Its supervisor is suspended meanwhile, and so restarts the worker when the gate ends, however that happens.
stop({Supervisor, Worker}) ->
    spawn_link(fun() ->
        Holder = self(),
        Stop = fun(State) ->
            catch sys:terminate(Worker, {shutdown, restart}, 5000),
            rmqcluster_feeders:parked(Holder, State)
        end,
        catch sys:replace_state(Supervisor, Stop, infinity)
    end),
    monitor(process, Worker).

%% Returns {VHost, Facts} for each shovel and each vhost that it is known to use.
%% Only local and direct ends count, because a network address does not show which cluster it leads to.
%% In Facts, `is_local` tells whether it uses this vhost with the protocol `local`, so that a conversion stops it.
%% `counts` tells whether it is set to delete itself after some messages; a restart begins that count again.
describe() ->
    [{VHost, #{name => name(Name), is_local => lists:member(VHost, local_vhosts(Config)),
        restarts => restarts(Supervisor, Name), counts => maps:get(delete_after, Source, never) =/= never}}
        || {{Supervisor, _}, #{name := Name, source := Source} = Config} <- configs(workers()),
        VHost <- lists:usort(local_vhosts(Config) ++ [Used || {_, amqp_params_direct, Used} <- ends(Config)])].

%% Returns the name to show for a dynamic or a static shovel.
name({VHost, Name}) -> <<Name/binary, " of ", VHost/binary>>;
name(Static) -> atom_to_binary(Static).

%% Tells whether the supervisor restarts this shovel when it ends, or returns null if that is unknown.
restarts(Supervisor, Name) ->
    case catch gen_server:call(Supervisor, {get_childspec, Name}, 5000) of
        {ok, #{restart := Restart}} -> Restart =/= temporary;
        _ -> null
    end.

local_vhosts(Config) -> [VHost || {rabbit_local_shovel, _, VHost} <- ends(Config)].

%% Returns {Module, KindOfConnection, VHost} for each URI of the shovel's source and destination.
ends(Config) ->
    [{Module, element(1, Parameters), element(4, Parameters)}
        || #{module := Module, uris := Uris} <- maps:values(Config), Uri <- Uris,
        {ok, Parameters} <- [catch amqp_uri:parse(plain(Uri))]].

%% Returns a URI as plain text. From RabbitMQ 4.3 on, a worker keeps it obfuscated.
plain({_, _} = Obfuscated) -> rabbit_data_coercion:to_list(credentials_obfuscation:decrypt(Obfuscated));
plain(Uri) -> Uri.

%% Returns {Worker, Config} for each worker. Config is not a map for one that does not answer, as while it connects.
configs(Workers) ->
    Ask = fun({_, Worker}) ->
        [State | _] = find(state, sys:get_state(Worker, 1000)),
        (rabbit_shovel_worker:get_internal_config(State))#{name => element(2, State)}  % This name includes the vhost.
    end,
    lists:zip(Workers, in_parallel(fun(Worker) -> catch Ask(Worker) end, Workers)).

%% Returns all shovel workers on this member.
%% They are found through process links, because a suspended supervisor cannot be asked for its children.
workers() -> lists:append([below(Top) || Top <- [whereis(rabbit_shovel_sup)], is_pid(Top)]).

%% Returns the workers in the supervision tree below Parent.
below(Parent) ->
    Children = [Pid || {links, Links} <- [process_info(Parent, links)], Pid <- Links, is_pid(Pid), node(Pid) =:= node(),
        parent(Pid) =:= Parent],
    lists:append([case is_worker(Child) of true -> [{Parent, Child}]; false -> below(Child) end || Child <- Children]).

parent(Pid) -> case process_info(Pid, parent) of {parent, Parent} -> Parent; undefined -> none end.

is_worker(Pid) -> element(1, proc_lib:translate_initial_call(Pid)) =:= rabbit_shovel_worker.
