%% Returns [Stamp, Existing]: the stamp of the last provisioning, and those of the items it created that still exist.
%% An item is [Kind, VHost, Name], for an account, a permission or a queue. An account counts only while it has our tag,
%% because an operator may have created another of the same name.
%% A record that is stored in parts gives no items here; the comparison of the definitions finds its leftovers.
fun() ->
    Fields = case (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(rmqcluster) of Record when is_list(Record) ->
        Record; _ -> [] end,
    Exists = fun
        ([<<"account">>, _, Name]) -> {ok, User} = rabbit_auth_backend_internal:lookup_user(Name),
            lists:member(rmqcluster, internal_user:get_tags(User));
        ([<<"permission">>, VHost, Name]) ->
            [] =/= rabbit_auth_backend_internal:list_user_vhost_permissions(Name, VHost);
        ([<<"queue">>, VHost, Name]) -> rabbit_amqqueue:exists(rabbit_misc:r(VHost, queue, Name)) end,
    [proplists:get_value(<<"stamp">>, Fields, <<>>),
        [Item || Item <- case proplists:get_value(<<"made">>, Fields) of Made when is_list(Made) -> Made; _ -> [] end,
            true =:= (catch Exists(Item))]]
end.
