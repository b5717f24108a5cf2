%% Deletes definitions from the broker, given as [Section, Row] pairs. Failures are ignored.
%% An exchange stays if it still has a binding, which may have been added since the plan was made.
%% Shown is the fun in shown_arguments.erl.
fun(Shown, Rows) ->
    Actor = <<"rmqcluster">>,
    %% Passes arguments through JSON, so that the broker's can be compared with a row's.
    Plain = fun(Table) -> case rabbit_json:decode(iolist_to_binary(rabbit_json:encode(Table))) of
        [] -> #{}; Map -> Map end end,

    Remove = fun
        (<<"bindings">>, #{<<"vhost">> := VHost, <<"source">> := Source, <<"destination">> := To,
                <<"destination_type">> := Kind, <<"routing_key">> := Key, <<"arguments">> := Arguments}) ->
            [rabbit_binding:remove(Binding, Actor)
                || Binding <- rabbit_binding:list_for_source_and_destination(rabbit_misc:r(VHost, exchange, Source),
                    rabbit_misc:r(VHost, binary_to_atom(Kind, utf8), To)),
                element(3, Binding) =:= Key,
                Plain(Shown(element(5, Binding))) =:= Plain(Arguments)];
        (<<"exchanges">>, #{<<"vhost">> := VHost, <<"name">> := Name}) ->
            [] = rabbit_binding:list_for_destination(rabbit_misc:r(VHost, exchange, Name)),
            rabbit_exchange:delete(rabbit_misc:r(VHost, exchange, Name), true, Actor);
        (<<"policies">>, #{<<"vhost">> := VHost, <<"name">> := Name}) -> rabbit_policy:delete(VHost, Name, Actor);
        (<<"parameters">>, #{<<"vhost">> := VHost, <<"component">> := Component, <<"name">> := Name}) ->
            rabbit_runtime_parameters:clear(VHost, Component, Name, Actor);
        (<<"global_parameters">>, #{<<"name">> := Name}) -> rabbit_runtime_parameters:clear_global(Name, Actor);
        (<<"topic_permissions">>, #{<<"vhost">> := VHost, <<"user">> := User, <<"exchange">> := Name}) ->
            rabbit_auth_backend_internal:clear_topic_permissions(User, VHost, Name, Actor) end,

    _ = [catch Remove(Section, Row) || [Section, Row] <- Rows],
    null
end.
