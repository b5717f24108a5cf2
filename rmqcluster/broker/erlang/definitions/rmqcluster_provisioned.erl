%% Reads and amends the cluster's record of its provisioning.
%% An *item* is [Kind, VHost, Name], for an account, a permission or a queue that provisioning has created.
-module(rmqcluster_provisioned).
-export([read/0, forget/1]).

parameter() -> <<"rmqcluster">>.

%% Returns [Stamp, Existing]: the stamp of the last provisioning, and those of its items that still exist.
%% A record that is stored in parts gives no items here; the comparison of the definitions finds its leftovers.
read() ->
    Record = as_list(rmqcluster_parameters:value(parameter())),
    Made = as_list(proplists:get_value(<<"made">>, Record)),
    [proplists:get_value(<<"stamp">>, Record, <<>>), [Item || Item <- Made, true =:= (catch exists(Item))]].

as_list(List) when is_list(List) -> List;
as_list(_) -> [].

%% An account counts only while it has our tag, because an operator may have created another of the same name.
exists([<<"account">>, _, Name]) ->
    {ok, User} = rabbit_auth_backend_internal:lookup_user(Name),
    %% A tag is an atom, or a binary if it was set after the flag `rabbitmq_4.4.0` was enabled.
    lists:member(<<"rmqcluster">>, lists:map(fun rabbit_data_coercion:to_binary/1, internal_user:get_tags(User)));
exists([<<"permission">>, VHost, Name]) -> rabbit_auth_backend_internal:list_user_vhost_permissions(Name, VHost) =/= [];
exists([<<"queue">>, VHost, Name]) -> rabbit_amqqueue:exists(rabbit_misc:r(VHost, queue, Name)).

%% Removes these items from the record.
forget(Items) ->
    Record = rmqcluster_parameters:value(parameter()),
    Made = proplists:get_value(<<"made">>, Record, []) -- Items,
    rmqcluster_parameters:set(parameter(), lists:keystore(<<"made">>, 1, Record, {<<"made">>, Made})).
