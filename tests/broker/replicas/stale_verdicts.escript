%% Prints the verdict on a replica for each case on the standard input, which is a term {Own, Others}.
%% Argument: the source of rmqcluster_stale_evidence.
-module(stale_verdicts).
-export([main/1]).

main([Source]) ->
    {ok, Module, Code} = compile:file(Source, [binary, no_ssa_opt]),
    {module, Module} = code:load_binary(Module, "", Code),
    judge(io:read("")).

judge(eof) -> ok;
judge({ok, {Own, Others}}) ->
    io:format("~0p~n", [rmqcluster_stale_evidence:verdict(Own, Others)]),
    judge(io:read("")).
