%% Answers the packets of a relay until that ends. Each has a timeout in milliseconds, and an expression for Evaluate,
%% which is evaluate_text.erl. evaluation.py is the other end. It needs whole reasons, to find the secrets in them.
%% This is no module, for the same reason as evaluate_text.erl.
fun(Relay, Evaluate) ->
    Monitor = monitor(process, Relay),
    Serve = fun Again() ->
        receive
            {packet, Packet} ->
                <<TimeoutMs:32, Text/binary>> = Packet,
                Relay ! {packet, Evaluate(Text, TimeoutMs, -1)},
                Again();
            {'DOWN', Monitor, _, _, _} -> ok
        end
    end,
    Serve()
end.
