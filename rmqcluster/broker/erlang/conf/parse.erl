%% Checks the broker's configuration with cuttlefish, RabbitMQ's own parser, and halts. The command line names the
%% operator's file, the generated file and the schemas. `Aliases` maps the earlier names of keys to their present ones.
%% Prints a line for each error, with its kind, key and reason separated by tabs, and then a line `done`.
fun(Aliases) ->
    logger:set_primary_config(level, none),
    [OperatorsFile, GeneratedFile | Schemas] = init:get_plain_arguments(),
    %% Prints one error, and returns its key.
    Print = fun(Kind, Key, Text) ->
        io:format("~s\t~ts\t~ts~n", [Kind, Key, string:replace(io_lib:format("~ts", [Text]), "\n", " ", all)]), Key end,
    Describe = fun(Error) -> try cuttlefish_error:xlate(Error) catch _:_ -> io_lib:format("~0P", [Error, 12]) end end,

    %% Prints a list of cuttlefish's errors, and returns their keys.
    PrintAll = fun PrintAll([]) -> [];
        PrintAll([{error, {transform_type, Key}}, Reason | Rest]) ->
            IsDetail = fun({error, {Tag, _}}) ->
                Tag =/= transform_type andalso Tag =/= unknown_variable; (_) -> true end,
            {Details, Others} = lists:splitwith(IsDetail, Rest),
            [Print(value, Key, lists:join(", and ", [Describe(Item) || Item <- [Reason | Details]]))
                | PrintAll(Others)];
        PrintAll([{error, {unknown_variable, Key}} | Rest]) -> [Print(unknown, Key, "") | PrintAll(Rest)];
        PrintAll([{error, {validation, {Key, Reason}}} | Rest]) -> [Print(check, Key, Reason) | PrintAll(Rest)];
        PrintAll([{error, {substitution_missing_config, {Key, _}}} | Rest]) ->
            [Print(variable, Key, "") | PrintAll(Rest)];
        PrintAll([{error, {translation_invalid_configuration, {Term, Reason}}} | Rest]) ->
            [Print(term, Term, Reason) | PrintAll(Rest)];
        PrintAll([{error, {translation_missing_setting, {Term, Key}}} | Rest]) ->
            [Print(term, Term, [Key, " has to be set too"]) | PrintAll(Rest)];
        PrintAll([{error, {translation_unknown_error, {Term, _}}} | Rest]) ->
            [Print(term, Term, "RabbitMQ cannot use this value") | PrintAll(Rest)];
        PrintAll([{error, {conf_syntax, {_, {Line, _}}}} | Rest]) ->
            [Print(syntax, integer_to_list(Line), "") | PrintAll(Rest)];
        PrintAll([{error, {in_file, {_, Error}}} | Rest]) -> PrintAll([{error, Error} | Rest]);
        PrintAll([{error, {conf_to_latin1, Line}} | Rest]) ->
            [Print(syntax, integer_to_list(Line), "") | PrintAll(Rest)];
        PrintAll([Other | Rest]) -> [Print(other, "", Describe(Other)) | PrintAll(Rest)] end,

    Schema = {_, [_ | _], _} = cuttlefish_schema:files(Schemas),

    %% Returns the configuration without these keys and their aliases, for which an error names the present key.
    Without = fun(Refused, Conf) ->
        Keys = Refused ++ [binary_to_list(Alias)
            || {Alias, Present} <- maps:to_list(Aliases), lists:member(binary_to_list(Present), Refused)],
        [Item || {Key, _} = Item <- Conf, not lists:member(string:join(Key, "."), Keys),
            not lists:member(cuttlefish_variable:format(Key), Keys)] end,

    %% Cuttlefish stops at the first phase that fails. So run it again without the keys that it has refused, until it
    %% accepts the rest or no further key can be removed.
    Check = fun Check(Conf) -> case cuttlefish_generator:map(Schema, Conf) of
        {error, _, {errorlist, Errors}} -> case Without(PrintAll(Errors), Conf) of
            Conf -> ok; Reduced -> Check(Reduced) end;
        Valid when is_list(Valid) -> ok end end,

    %% The two directories are left out, because their checks would write into them.
    try cuttlefish_conf:files([OperatorsFile, GeneratedFile]) of
        {errorlist, Errors} -> PrintAll(Errors);
        Conf -> Check(Without(["log.dir", "tracing.dir"], Conf))
    catch throw:{unable_to_open, File, Reason} -> Print(file, File, file:format_error(Reason)) end,

    io:format("done\t\t~n"), halt()
end.
