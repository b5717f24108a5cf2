%% Returns the value of the expression in the text Source. In a cluster of at least QueuesMin queues, the broker compiles
%% it once, and keeps it as Module. In a smaller one, compiling would cost more than it saves, so it is interpreted.
%% Load is load.erl.
fun(Load, Module, Source, QueuesMin) ->
    Rows = fun() -> [{Module, [Module], base64:encode(zlib:compress(
        io_lib:format("-module(~s). -export([value/0]). value() -> ~s", [Module, Source])))}] end,
    %% If the compiler fails, as it does without a free file descriptor, the interpreter still gives the answer.
    _ = erlang:module_loaded(Module) orelse (catch rabbit_amqqueue:count() >= QueuesMin andalso Load(Rows())),
    case erlang:module_loaded(Module) of
        true -> Module:value();
        false ->
            {ok, Tokens, _} = erl_scan:string(Source),
            {ok, Expressions} = erl_parse:parse_exprs(Tokens),
            element(2, erl_eval:exprs(Expressions, [], none)) end
end.
