%% Tries three times in a row to rebuild a stream's replica, in a broker whose stream coordinator refuses to remove it.
%% Arguments: the path of streams/rebuild_replica.erl, and the replica's directory.
-module(stream_rebuild_tries).
-export([main/1]).

main([Source, Directory]) ->
    [mock(Module, Functions) || {Module, Functions} <- [
        {rabbit_boot_state, [{get, 0, ready}]},
        {rabbit_maintenance, [{is_being_drained_local_read, 1, false}]},
        {rabbit_misc, [{r, 3, resource}]},
        {rabbit_amqqueue, [{lookup, 1, {ok, queue}}]},
        {amqqueue, [{get_type_state, 1, #{name => filename:basename(Directory)}}]},
        {osiris_log, [{directory, 1, Directory}]},
        {rabbit_stream_queue, [{delete_replica, 3, {error, coordinator_unavailable}}]}]],
    {ok, Rebuild} = file:script(Source),
    [io:format("~ts~n", [maps:get(error, Rebuild(<<"/">>, <<"events">>))]) || _ <- lists:seq(1, 3)].

%% Loads a module in which each {Name, Arity, Result} is a function with a fixed result.
mock(Module, Functions) ->
    Forms = [{function, 1, Name, Arity, [{clause, 1, lists:duplicate(Arity, {var, 1, '_'}), [],
        [erl_parse:abstract(Result)]}]} || {Name, Arity, Result} <- Functions],
    {ok, Module, Code} = compile:forms([{attribute, 1, module, Module} | Forms], [export_all, nowarn_export_all]),
    {module, Module} = code:load_binary(Module, "", Code).
