%% Reads and writes global parameters, whose names are binaries here. This is the only module that knows their keys.
%%
%% RabbitMQ stores a parameter under an atom until the flag `rabbitmq_4.4.0` is enabled, and from then on under a binary.
%% So an upgraded cluster has keys of both kinds, and the binary one counts.
-module(rmqcluster_parameters).
-export([value/1, all/0, set/2, set_quietly/2, clear/1]).

actor() -> <<"rmqcluster">>.

%% Returns the parameter's value, or `not_found`. A map that was imported reads as a list of pairs.
value(Name) ->
    try rabbit_runtime_parameters:value_global(Name) of
        not_found -> under_atom(Name);
        Value -> Value
    catch error:function_clause -> under_atom(Name)
    end.

under_atom(Name) -> rabbit_runtime_parameters:value_global(binary_to_atom(Name)).

%% Returns {Name, Value} for each parameter, sorted by name.
all() ->
    lists:keysort(1, [{rabbit_data_coercion:to_binary(proplists:get_value(name, Row)), proplists:get_value(value, Row)}
        || Row <- rabbit_runtime_parameters:list_global()]).

%% Sets the parameter. Fails if RabbitMQ refuses the value, as it does from 4.4.1 on if that is larger than 128 KiB.
set(Name, Value) -> ok = rabbit_runtime_parameters:set_global(Name, Value, actor()).

%% Sets the parameter without RabbitMQ's log line and event where that is possible, for one that changes often.
set_quietly(Name, Value) ->
    case code:ensure_loaded(rabbit_db_rtparams) of
        {module, _} -> _ = rabbit_db_rtparams:set(key(Name), Value), ok;
        _ -> set(Name, Value)
    end.

%% Returns the key that the parameter has, since a second one would be listed too, or else the one that it would get.
key(Name) ->
    case rabbit_feature_flags:is_enabled('rabbitmq_4.4.0') andalso rabbit_db_rtparams:get(Name) of
        false -> binary_to_atom(Name);
        undefined -> Name;
        {runtime_parameters, Key, _} -> Key
    end.

%% Deletes the parameter, if it exists.
clear(Name) -> _ = rabbit_runtime_parameters:clear_global(Name, actor()), ok.
