%% Calls `run` in one of the modules of this directory.
%% A broker compiles them once, and passes them on to the others.
fun(CompileOn, Sources, Module, Given) ->
    Load = fun(Source) ->
        {Name, Code} = CompileOn(node(), Source, infinity),
        {module, _} = code:load_binary(Name, "", Code), {Name, Code} end,
    global:trans({rmqcluster_code, self()}, fun() -> case persistent_term:get(rmqcluster_code, none) of
        {Sources, _} -> ok;
        _ -> persistent_term:put(rmqcluster_code, {Sources, lists:map(Load, Sources)}) end end, [node()]),
    apply(binary_to_atom(Module), run, Given)
end.
