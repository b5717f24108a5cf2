%% Reports the plugins that a move to Khepri concerns. ReadPlugins runs plugin_tables.erl on the given nodes.
%% - `answers`: what the plugins keep on each member.
%% - `exchanges`: [Plugin, Type, Count] for each exchange type of a plugin that some exchange has, except internal ones.
%% - `brought_by`: for each plugin in use, itself and the plugins that depend on it.
fun(Members, ReadPlugins) ->
    CountsByType = lists:foldl(
        fun(Type, Counts) -> maps:update_with(Type, fun(Previous) -> Previous + 1 end, 1, Counts) end, #{},
        [Type || Exchange <- rabbit_exchange:list(),
            [{_, Type}, {_, false}] <- [rabbit_exchange:info(Exchange, [type, internal])]]),

    Provided = [{App, Type, Count} || {Type, Module} <- rabbit_registry:lookup_all(exchange),
        {ok, Count} <- [maps:find(Type, CountsByType)], {ok, App} <- [application:get_application(Module)],
        App =/= rabbit],
    Answers = ReadPlugins(Members),
    InUse = [App || {App, _, _} <- Provided]
        ++ [App || #{plugins := Rows} <- maps:values(Answers), #{name := App} <- Rows],
    Installed = rabbit_plugins:list(element(2, application:get_env(rabbit, plugins_dir))),

    #{members => Members, answers => Answers,
        exchanges => lists:map(fun erlang:tuple_to_list/1, Provided),
        brought_by => maps:from_list([{App, rabbit_plugins:dependencies(true, [App], Installed)} || App <- InUse])}
end.
