%% Evaluates the expression on standard input on the node in RABBITMQ_NODENAME, prints its value, and halts.
%% `rabbitmqctl eval` does the same with four times the processor time, most of it to load itself (measured).
fun() ->
    ReadInput = fun ReadInput(Chunks) -> case io:get_chars("", 65536) of
        eof -> lists:append(lists:reverse(Chunks)); Chunk -> ReadInput([Chunk | Chunks]) end end,
    Fail = fun(Format, Values) -> io:format(standard_error, Format, Values), halt(1) end,
    Node = list_to_atom(os:getenv("RABBITMQ_NODENAME")),
    net_kernel:connect_node(Node) =:= true
        orelse Fail("~s cannot be reached: it is down, or has another cookie", [Node]),
    {ok, Tokens, _} = erl_scan:string(ReadInput([])),
    {ok, Expressions} = erl_parse:parse_exprs(Tokens),

    case rpc:call(Node, erl_eval, exprs, [Expressions, []]) of
        %% The pretty printer would take seconds for a large answer, and many times its size in memory.
        {value, Large, _} when byte_size(Large) > 65536 -> io:put_chars(["<<\"", Large, "\">>\n"]), halt(0);
        {value, Value, _} -> io:format("~tp~n", [Value]), halt(0);
        {badrpc, Reason} -> Fail("~0tp", [Reason]) end
end.
