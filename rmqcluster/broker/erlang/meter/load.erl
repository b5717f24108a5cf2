%% Loads the meter's modules into every connected broker that lacks them. CompileOn is compile_module.erl, and Prefix is
%% the start of the modules' names in this release.
%% The code is compiled once, and each broker keeps it under Prefix to pass it on. A broker compiles for itself only if
%% its Erlang is too old to load that code.
fun(CompileOn, Prefix, Sources) ->
    Compile = fun(Node) ->
        [{Name, "", Code} || Source <- Sources, {Name, Code} <- [CompileOn(Node, Source, 20000)]] end,

    Load = fun(Node, Modules) ->
        ok = erpc:call(Node, code, atomic_load, [Modules], 5000),
        ok = erpc:call(Node, persistent_term, put, [Prefix, Modules], 5000) end,

    Nodes = [node() | nodes()],
    CodeByNode = lists:zip(Nodes, erpc:multicall(Nodes, persistent_term, get, [Prefix, none], 5000)),
    Compiled = case [Modules || {_, {ok, [_ | _] = Modules}} <- CodeByNode] of [] ->
        Compile(node()); [First | _] -> First end,
    [(catch Load(Node, Compiled)) =:= ok orelse (catch Load(Node, Compile(Node))) || {Node, {ok, none}} <- CodeByNode],
    null
end.
