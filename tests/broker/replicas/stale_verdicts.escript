%% Prints the result of each call on the standard input, which is a term {Module, Function, Arguments}.
%% Arguments: the sources of the modules.
-module(stale_verdicts).
-export([main/1]).

main(Sources) ->
    lists:foreach(fun load/1, Sources),
    call(io:read("")).

load(Source) ->
    {ok, Module, Code} = compile:file(Source, [binary, no_ssa_opt]),
    {module, Module} = code:load_binary(Module, "", Code).

call(eof) -> ok;
call({ok, {Module, Function, Arguments}}) ->
    io:format("~w~n", [apply(Module, Function, Arguments)]),
    call(io:read("")).
