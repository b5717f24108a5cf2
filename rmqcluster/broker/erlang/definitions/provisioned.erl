%% The stamp of the last provisioning, and which of the things that it made exist.
fun() ->
    Known = case rabbit_runtime_parameters:value_global(rmqcluster) of Record when is_list(Record) ->
        Record; _ -> [] end,
    Exists = fun
        ([<<"account">>, _, Name]) -> {ok, User} = rabbit_auth_backend_internal:lookup_user(Name),
            lists:member(rmqcluster, internal_user:get_tags(User));
        ([<<"permission">>, VHost, Name]) ->
            [] =/= rabbit_auth_backend_internal:list_user_vhost_permissions(Name, VHost);
        ([<<"queue">>, VHost, Name]) -> rabbit_amqqueue:exists(rabbit_misc:r(VHost, queue, Name)) end,
    [proplists:get_value(<<"stamp">>, Known, <<>>),
        [One || One <- case proplists:get_value(<<"made">>, Known) of L when is_list(L) -> L; _ -> [] end,
            true =:= (catch Exists(One))]]
end.
