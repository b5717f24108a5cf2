#!/usr/bin/env escript
%% Usage: check.escript PLUGINS
%% Compiles the modules in the current directory, with warnings as errors. PLUGINS is RabbitMQ's plugins directory.
%% Prints "undefined CALLER MODULE:FUNCTION/ARITY" for each call that neither RabbitMQ nor this Erlang can answer.
-mode(compile).

main([Plugins]) ->
    [{ok, _} = zip:extract(Archive) || Archive <- filelib:wildcard(filename:join(Plugins, "*.ez"))],
    code:add_pathsz([Ebin || Place <- [Plugins, "."], Ebin <- filelib:wildcard(filename:join(Place, "*/ebin"))]),
    case lists:usort([build(File) || File <- filelib:wildcard("*.erl")]) of
        [ok] -> print_undefined();
        _ -> halt(1)
    end.

build(File) ->
    {ok, Forms} = epp:parse_file(File, []),
    %% OTP 29 advises `try` in place of `catch`, which it still runs.
    Options = [debug_info, report, warnings_as_errors, nowarn_deprecated_catch, no_ssa_opt],
    case compile:forms(with_indirect_calls(Forms), Options) of
        {ok, Module, Code} -> file:write_file(lists:concat([Module, ".beam"]), Code);
        error -> error
    end.

%% Xref does not follow rpc, erpc, or our wrappers of them. So each module gets a function that names their targets.
with_indirect_calls([File, Module | Forms]) ->
    Funs = [{'fun', 0, {function, {atom, 0, M}, {atom, 0, F}, {integer, 0, A}}} || {M, F, A} <- indirect_calls(Forms)],
    [File, Module, {attribute, 0, export, [{indirect_calls, 0}]} | Forms]
        ++ [{function, 0, indirect_calls, 0, [{clause, 0, [], [], [{tuple, 0, Funs}]}]}].

indirect_calls({call, _, Callee, Arguments}) ->
    [Target || may_forward(Callee), Target <- targets(Arguments)] ++ indirect_calls([Callee | Arguments]);
indirect_calls(Form) when is_tuple(Form) -> indirect_calls(tuple_to_list(Form));
indirect_calls(Forms) when is_list(Forms) -> lists:flatmap(fun indirect_calls/1, Forms);
indirect_calls(_) -> [].

may_forward({remote, _, {atom, _, Module}, _}) -> lists:member(Module, [rpc, erpc, erlang, timer, proc_lib])
    orelse lists:prefix("rmqcluster_", atom_to_list(Module));
may_forward(_) -> true.

targets([{atom, _, Module}, {atom, _, Function}, List | _] = Arguments) ->
    case erl_syntax:is_proper_list(List) of
        true -> [{Module, Function, erl_syntax:list_length(List)}];
        false -> targets(tl(Arguments))
    end;
targets([_ | Rest]) -> targets(Rest);
targets([]) -> [].

print_undefined() ->
    {ok, Xref} = xref:start([{xref_mode, functions}]),
    ok = xref:set_default(Xref, [{warnings, false}, {builtins, true}]),
    ok = xref:set_library_path(Xref, [Path || Path <- code:get_path(), Path =/= ".", filelib:is_dir(Path)]),
    {ok, [_ | _]} = xref:add_directory(Xref, "."),
    {ok, Calls} = xref:analyze(Xref, undefined_function_calls),
    [io:format("undefined ~s ~s:~s/~b~n", [Caller, M, F, A]) || {{Caller, _, _}, {M, F, A}} <- Calls].
