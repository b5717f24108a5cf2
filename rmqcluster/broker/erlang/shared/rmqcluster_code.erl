%% Runs our modules on other brokers, to which it copies what load.erl has loaded into this one.
-module(rmqcluster_code).
-export([on_nodes/5, answers/5, copy/2]).

answer_ms() -> 5000.
compiling_ms() -> 60000.

%% Calls a function of one of our modules on each of Nodes, in parallel, and first copies the module to those that lack
%% it. A node's name may be a binary. Returns a list of {Node, Value}, where Value is null if the call failed or timed out.
on_nodes(Nodes, Module, Function, Arguments, TimeoutMs) ->
    Call = fun(On) -> lists:zip(On, erpc:multicall(On, Module, Function, Arguments, TimeoutMs)) end,
    Replies = Call([case is_binary(Node) of true -> binary_to_atom(Node); false -> Node end || Node <- Nodes]),
    Lacking = [Node || {Node, {error, {exception, undef, [{Missing, _, _, _} | _]}}} <- Replies, Missing =:= Module],
    Repeated = maps:from_list(Call(Lacking -- copy(Module, Lacking))),
    [{Node, case maps:get(Node, Repeated, Reply) of {ok, Value} -> Value; _ -> null end} || {Node, Reply} <- Replies].

%% Does the same, and maps the nodes that have answered to their answers.
answers(Nodes, Module, Function, Arguments, TimeoutMs) ->
    maps:from_list([Reply || {_, Value} = Reply <- on_nodes(Nodes, Module, Function, Arguments, TimeoutMs), Value =/= null]).

%% Loads Module, and those that it needs, into those of Nodes that lack it. Returns the nodes that may still lack it.
copy(Module, Nodes) ->
    Answers = lists:zip(Nodes, erpc:multicall(Nodes, erlang, module_loaded, [Module], answer_ms())),
    [Node || {Node, Answer} <- Answers, Answer =/= {ok, true},
        Answer =/= {ok, false} orelse (catch load(Node, element(1, kept(Module)))) =/= true].

kept(Module) -> persistent_term:get({'rmqcluster_code', Module}).

%% Returns whether Node has these modules afterwards. It compiles them only if its Erlang cannot load this broker's code.
load(Node, Modules) ->
    Copied = fun(_, Beam, _) -> Beam end,
    load(Node, lacking(Node, Modules), Copied) orelse load(Node, lacking(Node, Modules), fun compile_on/3).

%% Loading may fail because other callers have loaded some of the same modules meanwhile.
load(_, [], _) -> true;
load(Node, Modules, BeamFor) ->
    Compiled = [begin
        {Needs, Own, Forms} = kept(Module),
        Beam = BeamFor(Node, Own, Forms),
        ok = erpc:call(Node, persistent_term, put, [{'rmqcluster_code', Module}, {Needs, Beam, Forms}], answer_ms()),
        {Module, "", Beam}
    end || Module <- Modules],
    _ = erpc:call(Node, code, atomic_load, [Compiled], answer_ms()),
    Left = lacking(Node, Modules),
    Left =/= Modules andalso load(Node, Left, BeamFor).

lacking(Node, Modules) -> [Module || Module <- Modules, not erpc:call(Node, erlang, module_loaded, [Module], answer_ms())].

compile_on(Node, _, Forms) ->
    {ok, _, Beam} = erpc:call(Node, compile, forms, [binary_to_term(Forms), [return_errors, no_ssa_opt]], compiling_ms()),
    Beam.
