%% Deletes the definitions that are no longer configured, which an import never does.
-module(rmqcluster_leftovers).
-export([remove_items/1, remove_rows/1]).

actor() -> <<"rmqcluster">>.
answer_ms() -> 5000.

%% Deletes accounts, permissions, queues and vhosts, given as [Kind, VHost, Name], and returns the items that remain.
%% The deleted items are also removed from the record of what provisioning has created.
%% A queue remains if it holds messages or is in use. A stream always remains: RabbitMQ would delete it even if asked to
%% delete only an empty one, and its count of messages lags. A vhost remains if one of its queues would, or if it has a
%% connection.
remove_items(Items) ->
    Kept = [Item || Item <- Items, try remove_item(Item) of _ -> false catch _:_ -> true end],
    rmqcluster_provisioned:forget(Items -- Kept),
    Kept.

remove_item([<<"account">>, _, Name]) -> rabbit_auth_backend_internal:delete_user(Name, actor());
remove_item([<<"permission">>, VHost, Name]) -> rabbit_auth_backend_internal:clear_permissions(Name, VHost, actor());
remove_item([<<"queue">>, VHost, Name]) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    assert_idle(Queue),
    %% For a classic queue, `delete` itself checks again that it is empty and unused.
    IsClassic = amqqueue:get_type(Queue) =/= rabbit_quorum_queue,
    {ok, _} = rabbit_amqqueue:delete(Queue, IsClassic, IsClassic, actor());
remove_item([<<"vhost">>, _, Name]) ->
    %% The connections of an account that was just deleted take a moment to close.
    IsUnusedAfter = fun(PauseMs) -> timer:sleep(PauseMs), not rmqcluster_revocation:has_connections(Name) end,
    true = lists:any(IsUnusedAfter, [0, 500, 1500, 3000]),
    [] = rmqcluster_queue_records:down(Name),
    lists:foreach(fun assert_idle/1, rmqcluster_queue_records:up(Name)),
    ok = rabbit_vhost:delete(Name, actor()).

%% Fails unless the queue is known to be empty and to have no consumers.
assert_idle(Queue) ->
    case amqqueue:get_type(Queue) of
        rabbit_stream_queue -> error(stream);
        %% A quorum queue without a leader reports itself empty, so ask a majority of its replicas.
        rabbit_quorum_queue -> #{num_messages := 0} = rmqcluster_counts:confirmed_overview(Queue, answer_ms());
        _ -> ok
    end,
    {ok, 0, 0} = rabbit_amqqueue:stat(Queue).

%% Deletes definitions of the other kinds, given as [Section, Row] pairs. Failures are ignored.
%% An exchange stays if it still has a binding, which may have been added since the plan was made.
remove_rows(Rows) ->
    _ = [catch remove_row(Section, Row) || [Section, Row] <- Rows],
    null.

remove_row(<<"bindings">>, #{<<"vhost">> := VHost, <<"source">> := Source, <<"destination">> := To,
        <<"destination_type">> := Kind, <<"routing_key">> := Key, <<"arguments">> := Arguments}) ->
    Bindings = rabbit_binding:list_for_source_and_destination(
        rabbit_misc:r(VHost, exchange, Source), rabbit_misc:r(VHost, binary_to_atom(Kind), To)),
    [rabbit_binding:remove(Binding, actor()) || {binding, _, ItsKey, _, Table} = Binding <- Bindings,
        ItsKey =:= Key, through_json(rmqcluster_rows:shown_arguments(Table)) =:= through_json(Arguments)];
remove_row(<<"exchanges">>, #{<<"vhost">> := VHost, <<"name">> := Name}) ->
    Exchange = rabbit_misc:r(VHost, exchange, Name),
    [] = rabbit_binding:list_for_destination(Exchange),
    rabbit_exchange:delete(Exchange, true, actor());
remove_row(<<"policies">>, #{<<"vhost">> := VHost, <<"name">> := Name}) -> rabbit_policy:delete(VHost, Name, actor());
remove_row(<<"parameters">>, #{<<"vhost">> := VHost, <<"component">> := Component, <<"name">> := Name}) ->
    rabbit_runtime_parameters:clear(VHost, Component, Name, actor());
remove_row(<<"global_parameters">>, #{<<"name">> := Name}) -> rmqcluster_parameters:clear(Name);
remove_row(<<"topic_permissions">>, #{<<"vhost">> := VHost, <<"user">> := User, <<"exchange">> := Name}) ->
    rabbit_auth_backend_internal:clear_topic_permissions(User, VHost, Name, actor()).

%% Passes arguments through JSON, so that the broker's can be compared with a row's.
through_json(Arguments) ->
    case rabbit_json:decode(rmqcluster_rows:json(Arguments)) of
        [] -> #{};
        Map -> Map
    end.
