%% Copies a set of modules that load.erl has loaded into this broker to other brokers.
-module(rmqcluster_code).
-export([copy/2]).

answer_ms() -> 5000.
compiling_ms() -> 60000.

%% Loads the set of the module Main into those of Nodes that lack it. Returns the nodes that may still lack it.
copy(Main, Nodes) ->
    Set = persistent_term:get(Main),
    Answers = lists:zip(Nodes, erpc:multicall(Nodes, erlang, module_loaded, [Main], answer_ms())),
    [Node || {Node, Answer} <- Answers, Answer =/= {ok, true},
        Answer =/= {ok, false} orelse (catch load(Node, Main, Set)) =/= true].

%% Returns whether Node has the set afterwards. It compiles the set only if its Erlang cannot load this broker's code.
load(Node, Main, {Compiled, Parsed}) ->
    Load = fun(Modules) ->
        ok = erpc:call(Node, persistent_term, put, [Main, {Modules, Parsed}], answer_ms()),
        _ = erpc:call(Node, code, atomic_load, [Modules], answer_ms()),
        erpc:call(Node, erlang, module_loaded, [Main], answer_ms())
    end,
    Load(Compiled) orelse Load([compile_on(Node, binary_to_term(Forms)) || Forms <- Parsed]).

compile_on(Node, Forms) ->
    {ok, Name, Beam} = erpc:call(Node, compile, forms, [Forms, [return_errors, no_ssa_opt]], compiling_ms()),
    {Name, "", Beam}.
