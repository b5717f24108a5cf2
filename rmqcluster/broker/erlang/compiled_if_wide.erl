%% Returns the value of the expression in the text Source. In a cluster of at least QueuesMin queues, the broker compiles
%% it once, and keeps it as Module. In a smaller one, compiling would cost more than it saves, so it is interpreted.
%% CompileOn is compile_module.erl.
fun(CompileOn, Module, Source, QueuesMin) ->
    Load = fun() ->
        Text = io_lib:format("-module(~s). -export([value/0]). value() -> ~s", [Module, Source]),
        {Module, Code} = CompileOn(node(), iolist_to_binary(Text), infinity),
        %% Unlike load_binary/3, this never kills a process that runs what another caller has loaded meanwhile.
        code:atomic_load([{Module, "", Code}]) end,
    %% If the compiler fails, as it does without a free file descriptor, the interpreter still gives the answer.
    _ = erlang:module_loaded(Module) orelse (catch rabbit_amqqueue:count() >= QueuesMin andalso Load()),
    case erlang:module_loaded(Module) of
        true -> Module:value();
        false ->
            {ok, Tokens, _} = erl_scan:string(Source),
            {ok, Expressions} = erl_parse:parse_exprs(Tokens),
            element(2, erl_eval:exprs(Expressions, [], none)) end
end.
