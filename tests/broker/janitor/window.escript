%% Runs the janitor's `window` job on a real Ra server, and prints that server's window after each change of its queue.
%% Arguments: the job's source, the directory of RabbitMQ's plugins, and one for Ra's data.
%%
%% This module is also the server's state machine. Its state is a number of messages, and the size of each.
-module(window).
-mode(compile).
-compile({no_auto_import, [apply/3]}).
-export([main/1, init/1, apply/3, overview/1]).

main([Source, Plugins, Data]) ->
    code:add_pathsz(filelib:wildcard(Plugins ++ "/*/ebin")),
    logger:set_primary_config(level, none),
    {ok, Job, Code} = compile:file(Source, [binary, export_all]),
    {module, Job} = code:load_binary(Job, "", Code),
    {ok, _} = application:ensure_all_started(ra),
    System = #{name => quorum_queues, names => ra_system:derive_names(quorum_queues), data_dir => Data,
        wal_data_dir => Data},
    {ok, _} = ra_system:start(maps:merge(ra_system:default_config(), System)),
    Server = {queue, node()},
    ok = ra:start_server(quorum_queues, queue, Server, {module, ?MODULE, #{}}, [Server]),
    ok = ra:trigger_election(Server, infinity),
    [begin
        {ok, ok, _} = ra:process_command(Server, {Count, Size}, infinity),
        Job:resize(maps:keys(Job:positions())),
        {ok, #{max_pipeline_count := Window}, _} = ra:member_overview(Server, infinity),
        io:format("~p of ~p: ~p~n", [Count, Size, Window])
    end || {Count, Size} <- [{100, 65536}, {2000000, 200}, {10, 16777216}, {1000, 65536}, {unknown, 1}, {0, 0}]].

init(_) -> {0, 0}.

apply(_, Messages, _) -> {Messages, ok}.

%% The keys are those of a real quorum queue.
overview({unknown, _}) -> #{};
overview({Count, Size}) ->
    Queue = rabbit_fifo:init(#{name => queue, queue_resource => rabbit_misc:r(<<"/">>, queue, <<"queue">>)}),
    (rabbit_fifo:overview(Queue))#{num_messages := Count, enqueue_message_bytes := Count * Size}.
