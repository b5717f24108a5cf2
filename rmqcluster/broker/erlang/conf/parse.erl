%% Gives the files on the command line to cuttlefish, and halts.
%% Prints kind, key and reason of each error. Cuttlefish stops at the first phase that fails, so it is asked again
%% without the keys that it refused. The checks of the two directories would write into them.
fun() ->
    logger:set_primary_config(level, none),
    [Operators, Generated | Schemas] = init:get_plain_arguments(),
    Say = fun(Kind, Key, Text) ->
        io:format("~s\t~ts\t~ts~n", [Kind, Key, string:replace(io_lib:format("~ts", [Text]), "\n", " ", all)]), Key end,
    Words = fun(Error) -> try cuttlefish_error:xlate(Error) catch _:_ -> io_lib:format("~0P", [Error, 12]) end end,

    Tell = fun Tell([]) -> [];
        Tell([{error, {transform_type, Key}}, Why | Rest]) ->
            IsDetail = fun({error, {Tag, _}}) ->
                Tag =/= transform_type andalso Tag =/= unknown_variable; (_) -> true end,
            {More, Others} = lists:splitwith(IsDetail, Rest),
            [Say(value, Key, lists:join(", and ", [Words(One) || One <- [Why | More]])) | Tell(Others)];
        Tell([{error, {unknown_variable, Key}} | Rest]) -> [Say(unknown, Key, "") | Tell(Rest)];
        Tell([{error, {validation, {Key, Why}}} | Rest]) -> [Say(check, Key, Why) | Tell(Rest)];
        Tell([{error, {substitution_missing_config, {Key, _}}} | Rest]) -> [Say(variable, Key, "") | Tell(Rest)];
        Tell([{error, {translation_invalid_configuration, {Term, Why}}} | Rest]) -> [Say(term, Term, Why) | Tell(Rest)];
        Tell([{error, {translation_missing_setting, {Term, Key}}} | Rest]) ->
            [Say(term, Term, [Key, " has to be set too"]) | Tell(Rest)];
        Tell([{error, {translation_unknown_error, {Term, _}}} | Rest]) ->
            [Say(term, Term, "RabbitMQ cannot use this value") | Tell(Rest)];
        Tell([{error, {conf_syntax, {_, {Line, _}}}} | Rest]) -> [Say(syntax, integer_to_list(Line), "") | Tell(Rest)];
        Tell([{error, {in_file, {_, Error}}} | Rest]) -> Tell([{error, Error} | Rest]);
        Tell([{error, {conf_to_latin1, Line}} | Rest]) -> [Say(syntax, integer_to_list(Line), "") | Tell(Rest)];
        Tell([Other | Rest]) -> [Say(other, "", Words(Other)) | Tell(Rest)] end,

    Schema = {_, [_ | _], _} = cuttlefish_schema:files(Schemas),

    Without = fun(Keys, Conf) ->
        [One || {Key, _} = One <- Conf, not lists:member(string:join(Key, "."), Keys),
            not lists:member(cuttlefish_variable:format(Key), Keys)] end,

    Check = fun Check(Conf) -> case cuttlefish_generator:map(Schema, Conf) of
        {error, _, {errorlist, Errors}} -> case Without(Tell(Errors), Conf) of Conf -> ok; Less -> Check(Less) end;
        Valid when is_list(Valid) -> ok end end,

    try cuttlefish_conf:files([Operators, Generated]) of
        {errorlist, Errors} -> Tell(Errors);
        Conf -> Check(Without(["log.dir", "tracing.dir"], Conf))
    catch throw:{unable_to_open, File, Why} -> Say(file, File, file:format_error(Why)) end,

    io:format("done\t\t~n"), halt()
end.
