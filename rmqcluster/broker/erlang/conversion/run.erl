%% Loads the modules of this directory into the broker, and calls the function `run` of Module with the list RunArgs.
%% Sources has the text of all modules, and CompileOn is the fun in compile_module.erl. A broker compiles them only if
%% it has not loaded the same sources already. rmqcluster_tools:install/1 passes them on to the other brokers.
fun(CompileOn, Sources, Module, RunArgs) ->
    Load = fun(Source) ->
        {Name, Code} = CompileOn(node(), Source, infinity),
        {module, _} = code:load_binary(Name, "", Code), {Name, Code} end,
    global:trans({rmqcluster_code, self()}, fun() -> case persistent_term:get(rmqcluster_code, none) of
        {Sources, _} -> ok;
        _ -> persistent_term:put(rmqcluster_code, {Sources, lists:map(Load, Sources)}) end end, [node()]),
    apply(binary_to_atom(Module), run, RunArgs)
end.
