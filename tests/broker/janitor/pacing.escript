%% Runs the janitor's jobs `window` and `intake` on a real Ra server, and prints a line "CASE: RESULT" for each case.
%% Arguments: the directory of the janitor's sources, that of RabbitMQ's plugins, and one for Ra's data.
%%
%% This module is also the server's state machine. Its state is a number of messages, and the size of each.
-module(pacing).
-mode(compile).
-compile({no_auto_import, [apply/3]}).
-export([main/1, init/1, apply/3, overview/1]).

main([Sources, Plugins, Data]) ->
    code:add_pathsz(filelib:wildcard(Plugins ++ "/*/ebin")),
    logger:set_primary_config(level, none),
    [{module, _} = code:load_binary(Module, "", Code)
        || Path <- filelib:wildcard(Sources ++ "/rmqcluster_janitor{,_window,_intake}.erl"),
           {ok, Module, Code} <- [compile:file(Path, [binary, export_all])]],
    {ok, _} = application:ensure_all_started(ra),
    System = #{name => quorum_queues, names => ra_system:derive_names(quorum_queues), data_dir => Data,
        wal_data_dir => Data},
    {ok, _} = ra_system:start(maps:merge(ra_system:default_config(), System)),
    Server = {queue, node()},
    ok = ra:start_server(quorum_queues, queue, Server, {module, ?MODULE, #{}}, [Server]),
    ok = ra:trigger_election(Server, infinity),
    resize_windows(Server),
    hold_up_flush(Server).

resize_windows(Server) ->
    Job = rmqcluster_janitor_window,
    [begin
        {ok, ok, _} = ra:process_command(Server, {Count, Size}, infinity),
        Job:resize(maps:keys(Job:positions())),
        {ok, #{max_pipeline_count := Window}, _} = ra:member_overview(Server, infinity),
        io:format("~p of ~p: ~p~n", [Count, Size, Window])
    end || {Count, Size} <- [{100, 65536}, {2000000, 200}, {10, 16777216}, {1000, 65536}, {unknown, 1}, {0, 0}]].

hold_up_flush({Name, _} = Server) ->
    Job = rmqcluster_janitor_intake,
    #{names := #{segment_writer := Writer, wal := Log}} = ra_system:fetch(quorum_queues),
    Before = Job:is_flush_behind(),
    ok = sys:suspend(Writer, infinity),
    ok = ra_log_wal:force_roll_over(Log),
    %% The second entry is written in a later batch than the one that closed the log.
    [{ok, ok, _} = ra:process_command(Server, {0, 0}, infinity) || _ <- [first, second]],
    During = Job:is_flush_behind(),
    io:format("leaders paused: ~p~n", [Job:catching_up()]),
    Follower = (ra:key_metrics(Server))#{state := follower, last_index := 5},
    io:format("followers paused: ~p~n", [[Job:is_catching_up(Follower#{commit_index := At}) || At <- [5, 6]]]),
    Job:pause([whereis(Name)], erlang:monotonic_time(millisecond) + 100),
    io:format("after a pause: ~p~n", [gen_statem:call(Name, ping)]),
    ok = sys:resume(Writer, infinity),
    Job:pause([whereis(Name)], infinity),
    io:format("flush behind: ~p~n", [[Before, During, Job:is_flush_behind()]]).

init(_) -> {0, 0}.

apply(_, Messages, _) -> {Messages, ok}.

%% The keys are those of a real quorum queue.
overview({unknown, _}) -> #{};
overview({Count, Size}) ->
    Queue = rabbit_fifo:init(#{name => queue, queue_resource => rabbit_misc:r(<<"/">>, queue, <<"queue">>)}),
    (rabbit_fifo:overview(Queue))#{num_messages := Count, enqueue_message_bytes := Count * Size}.
