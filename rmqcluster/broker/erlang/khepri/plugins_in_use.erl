%% What the plugins keep on each member, and which exchanges need them.
%% `brought_by`: the plugin itself, and those that depend on it.
fun(Members, ReadPlugins) ->
    Types = lists:foldl(fun(Type, Counts) -> maps:update_with(Type, fun(N) -> N + 1 end, 1, Counts) end, #{},
        [Type || Exchange <- rabbit_exchange:list(),
            [{_, Type}, {_, false}] <- [rabbit_exchange:info(Exchange, [type, internal])]]),

    Provided = [{App, Type, Count} || {Type, Module} <- rabbit_registry:lookup_all(exchange),
        {ok, Count} <- [maps:find(Type, Types)], {ok, App} <- [application:get_application(Module)], App =/= rabbit],
    Answers = ReadPlugins(Members),
    InUse = [App || {App, _, _} <- Provided]
        ++ [App || #{plugins := Rows} <- maps:values(Answers), #{name := App} <- Rows],
    Installed = rabbit_plugins:list(element(2, application:get_env(rabbit, plugins_dir))),

    #{members => Members, answers => Answers,
        exchanges => lists:map(fun erlang:tuple_to_list/1, Provided),
        brought_by => maps:from_list([{App, rabbit_plugins:dependencies(true, [App], Installed)} || App <- InUse])}
end.
