%% Removes from a closed site what the serving site no longer has, and the messages that the other site has got.
%% Each change fails unless the site has the caller's role, so none can touch what a promotion has restored.
-module(rmqcluster_mirror).
-export([remove/2, empty/1]).

actor() -> <<"rmqcluster">>.

%% Deletes definitions, given as [Section, Row] pairs.
remove(Role, Rows) ->
    ['rmqcluster_site':in_role(Role, fun() -> remove_row(Section, Row) end) || [Section, Row] <- Rows],
    null.

remove_row(<<"users">>, #{<<"name">> := Name}) -> rabbit_auth_backend_internal:delete_user(Name, actor());
remove_row(<<"permissions">>, #{<<"vhost">> := VHost, <<"user">> := Name}) ->
    rabbit_auth_backend_internal:clear_permissions(Name, VHost, actor());
remove_row(<<"vhosts">>, #{<<"name">> := Name}) -> rabbit_vhost:delete(Name, actor());
remove_row(<<"queues">>, #{<<"vhost">> := VHost, <<"name">> := Name}) ->
    [delete(Queue) || {ok, Queue} <- [rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name))]];
remove_row(<<"exchanges">>, #{<<"vhost">> := VHost, <<"name">> := Name}) ->
    rabbit_exchange:delete(rabbit_misc:r(VHost, exchange, Name), false, actor());
remove_row(Section, Row) -> rmqcluster_leftovers:remove_rows([[Section, Row]]).

delete(Queue) -> {ok, _} = rabbit_amqqueue:delete(Queue, false, false, actor()).

%% Purges all queues, and deletes all streams, which cannot be purged.
empty(Role) ->
    Empty = fun(Queue) ->
        case amqqueue:get_type(Queue) of
            rabbit_stream_queue -> delete(Queue);
            _ -> {ok, _} = rabbit_amqqueue:purge(Queue)
        end
    end,
    ['rmqcluster_site':in_role(Role, fun() -> Empty(Queue) end)
        || Queue <- rmqcluster_queue_records:up(), amqqueue:get_exclusive_owner(Queue) =:= none],
    null.
