%% Supervises the workers that send dead letters at least once, in place of RabbitMQ's supervisor and under its name.
%%
%% That one restarts a failed worker at once, even if its queue has just been deleted. After 100 attempts it ends for
%% good, and until the broker restarts, no such queue can be created or led on this member.
-module(rmqcluster_workers).
-behaviour(supervisor).
-export([install/0, start_link/0, init/1, start_worker/1]).

pause_ms() -> 10.
failure_pause_ms() -> 1000.
answer_ms() -> 1000.
hibernate_ms() -> 240000.  % as in rabbit_fifo_dlx_worker

%% Replaces RabbitMQ's supervisor, before any queue has started. It fails before that if workers start in another way.
install() ->
    {ok, {_, [#{start := {rabbit_fifo_dlx_worker, start_link, []}}]}} = rabbit_fifo_dlx_sup:init([]),
    {ok, undefined, {continue, queue}} = rabbit_fifo_dlx_worker:init(queue),
    true = erlang:function_exported(rabbit_fifo_dlx_worker, start_link, 1),
    ok = rabbit_sup:stop_child(rabbit_fifo_dlx_sup),
    try ok = rabbit_sup:start_supervisor_child(rabbit_fifo_dlx_sup, rmqcluster_workers, [])
    after whereis(rabbit_fifo_dlx_sup) =:= undefined andalso rabbit_sup:start_supervisor_child(rabbit_fifo_dlx_sup)
    end.

start_link() -> supervisor:start_link({local, rabbit_fifo_dlx_sup}, rmqcluster_workers, []).

%% Each start begins with a pause, so no number of restarts is a reason to end the other workers.
init([]) ->
    {ok, {Flags, [Worker]}} = rabbit_fifo_dlx_sup:init([]),
    {ok, {Flags#{intensity := 1000000000}, [Worker#{start := {rmqcluster_workers, start_worker, []}}]}}.

start_worker(Resource) -> {ok, proc_lib:spawn_link(fun() -> work(Resource) end)}.

work(Resource) ->
    timer:sleep(pause_ms()),
    case runs_here(Resource) of
        true ->
            Options = [{hibernate_after, hibernate_ms()}],
            try gen_server:enter_loop(rabbit_fifo_dlx_worker, Options, undefined, {continue, Resource})
            catch Class:Reason:Stack ->
                is_failure(Reason) andalso pause_after_failure(Resource),
                erlang:raise(Class, Reason, Stack)
            end;
        false -> ok;
        unknown -> work(Resource)
    end.

is_failure({shutdown, _}) -> false;
is_failure(Reason) -> Reason =/= normal andalso Reason =/= shutdown.

%% Keeps a worker that always fails from flooding the log. Its supervisor can end it meanwhile.
pause_after_failure(Resource) ->
    process_flag(trap_exit, false),
    runs_here(Resource) =:= true andalso timer:sleep(failure_pause_ms()).

%% Tells whether the queue has a replica on this member, whose copy of the metadata may lack a new queue.
runs_here(Resource) ->
    IsKnown = rabbit_amqqueue:exists(Resource) orelse (catch rmqcluster_metadata:catch_up(answer_ms())) =:= ok,
    case rabbit_amqqueue:lookup(Resource) of
        {ok, Queue} ->
            amqqueue:get_type(Queue) =:= rabbit_quorum_queue
                andalso is_pid(whereis(element(1, amqqueue:get_pid(Queue))));
        {error, not_found} when IsKnown -> false;
        {error, not_found} -> unknown
    end.
