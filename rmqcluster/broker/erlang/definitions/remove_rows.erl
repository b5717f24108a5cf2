%% Removes rows of definitions. Shown is shown_arguments.erl.
%% Takes [section, row] pairs. An exchange stays if something was bound to it in the meantime.
fun(Shown, Rows) ->
    By = <<"rmqcluster">>,
    Plain = fun(Table) -> case rabbit_json:decode(iolist_to_binary(rabbit_json:encode(Table))) of
        [] -> #{}; Map -> Map end end,

    Remove = fun
        (<<"bindings">>, #{<<"vhost">> := VHost, <<"source">> := Source, <<"destination">> := To,
                <<"destination_type">> := Kind, <<"routing_key">> := Key, <<"arguments">> := Arguments}) ->
            [rabbit_binding:remove(B, By)
                || B <- rabbit_binding:list_for_source(rabbit_misc:r(VHost, exchange, Source)),
                element(3, B) =:= Key, element(4, B) =:= rabbit_misc:r(VHost, binary_to_atom(Kind, utf8), To),
                Plain(Shown(element(5, B))) =:= Plain(Arguments)];
        (<<"exchanges">>, #{<<"vhost">> := VHost, <<"name">> := Name}) ->
            [] = rabbit_binding:list_for_destination(rabbit_misc:r(VHost, exchange, Name)),
            rabbit_exchange:delete(rabbit_misc:r(VHost, exchange, Name), true, By);
        (<<"policies">>, #{<<"vhost">> := VHost, <<"name">> := Name}) -> rabbit_policy:delete(VHost, Name, By);
        (<<"parameters">>, #{<<"vhost">> := VHost, <<"component">> := Component, <<"name">> := Name}) ->
            rabbit_runtime_parameters:clear(VHost, Component, Name, By);
        (<<"global_parameters">>, #{<<"name">> := Name}) -> rabbit_runtime_parameters:clear_global(Name, By);
        (<<"topic_permissions">>, #{<<"vhost">> := VHost, <<"user">> := User, <<"exchange">> := Name}) ->
            rabbit_auth_backend_internal:clear_topic_permissions(User, VHost, Name, By) end,

    _ = [catch Remove(Section, Row) || [Section, Row] <- Rows],
    null
end.
