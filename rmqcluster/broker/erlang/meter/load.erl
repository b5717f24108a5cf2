%% Loads the meter into every broker that lacks it.
%% One broker compiles for all. Another compiles for itself only if its Erlang is too old for that code.
fun(CompileOn, Prefix, Sources) ->
    Compile = fun(Node) ->
        [{Name, "", Code} || Source <- Sources, {Name, Code} <- [CompileOn(Node, Source, 20000)]] end,

    Load = fun(Node, Modules) ->
        ok = erpc:call(Node, code, atomic_load, [Modules], 5000),
        ok = erpc:call(Node, persistent_term, put, [Prefix, Modules], 5000) end,

    Nodes = [node() | nodes()],
    Kept = lists:zip(Nodes, erpc:multicall(Nodes, persistent_term, get, [Prefix, none], 5000)),
    Compiled = case [Modules || {_, {ok, [_ | _] = Modules}} <- Kept] of [] ->
        Compile(node()); [First | _] -> First end,
    [(catch Load(Node, Compiled)) =:= ok orelse (catch Load(Node, Compile(Node))) || {Node, {ok, none}} <- Kept],
    null
end.
