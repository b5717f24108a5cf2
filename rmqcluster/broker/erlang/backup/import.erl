%% Imports parsed definitions. Returns "" on success, and otherwise RabbitMQ's reason as text.
%% Typed, which comes from definitions/typed.erl, restores the AMQP types of arguments.
fun(Typed, Definitions) ->
    Result = (catch rabbit_definitions:import_parsed(Typed(Definitions))),
    case Result of ok -> <<>>; _ -> unicode:characters_to_binary(io_lib:format("~0tP", [Result, 20])) end
end.
