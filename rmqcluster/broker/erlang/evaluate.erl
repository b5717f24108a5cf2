%% Evaluates standard input on the node in RABBITMQ_NODENAME, prints the value, and halts.
%% `rabbitmqctl eval` does the same with four times the processor time, most of it to load itself (measured).
fun() ->
    Read = fun Read(Text) -> case io:get_chars("", 65536) of
        eof -> lists:append(lists:reverse(Text)); More -> Read([More | Text]) end end,
    Fail = fun(Format, Words) -> io:format(standard_error, Format, Words), halt(1) end,
    Node = list_to_atom(os:getenv("RABBITMQ_NODENAME")),
    net_kernel:connect_node(Node) =:= true
        orelse Fail("~s cannot be reached: it is down, or has another cookie", [Node]),
    {ok, Tokens, _} = erl_scan:string(Read([])),
    {ok, Parsed} = erl_parse:parse_exprs(Tokens),

    case rpc:call(Node, erl_eval, exprs, [Parsed, []]) of
        {value, Value, _} -> io:format("~tp~n", [Value]), halt(0);
        {badrpc, Why} -> Fail("~0tp", [Why]) end
end.
