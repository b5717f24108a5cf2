%% Imports definitions, and returns "" or why they are refused. Typed comes from definitions/typed.erl.
fun(Typed, Definitions) ->
    Said = (catch rabbit_definitions:import_parsed(Typed(Definitions))),
    case Said of ok -> <<>>; _ -> unicode:characters_to_binary(io_lib:format("~0tP", [Said, 20])) end
end.
