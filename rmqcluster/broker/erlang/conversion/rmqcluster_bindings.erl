%% Gives one queue the bindings of another, so that exchanges route to it exactly as they did to the other.
%% A conversion uses this between a queue and its helper queue. It is safe to repeat after a crash at any point.
-module(rmqcluster_bindings).
-export([hand_over/2]).
-import(rmqcluster_tools, [user/0]).

%% Copies these bindings, which all lead to one queue, to the queue To.
%% The first queue stays bound, but To takes its place in the ring of every consistent-hash exchange.
hand_over(Bindings, To) ->
    Typed = [{routing_type(Exchange), Exchange, Binding}
        || {binding, Source, _, _, _} = Binding <- Bindings, {ok, Exchange} <- [rabbit_exchange:lookup(Source)]],
    [bind(Type, Exchange, setelement(4, Binding, To)) || {Type, Exchange, Binding} <- Typed],
    Rings = [{Source, From} || {<<"x-consistent-hash">>, _, {binding, Source, _, From, _}} <- Typed],
    [take_place(Source, From, To) || {Source, From} <- lists:usort(Rings)],
    ok.

%% Returns the type by which the exchange routes, or false if that type's plugin is not enabled.
%% A delayed-message exchange passes its bindings on to the type in its argument `x-delayed-type`.
routing_type(Exchange) ->
    Type = case {element(3, Exchange), rabbit_misc:table_lookup(element(7, Exchange), <<"x-delayed-type">>)} of
        {'x-delayed-message', {_, Inner}} when is_binary(Inner) -> Inner;
        {Own, _} -> atom_to_binary(Own)
    end,
    Enabled = [atom_to_binary(Name) || {Name, _} <- rabbit_registry:lookup_all(exchange)],
    lists:member(Type, Enabled) andalso Type.

%% Creates a binding.
%% Two types of exchange must not be notified of it: a consistent-hash exchange would append the queue to its ring, and
%% a recent-history exchange would send it old messages. For those, the binding is first stored directly.
bind(Type, Exchange, Binding) when Type =:= <<"x-consistent-hash">>; Type =:= <<"x-recent-history">> ->
    rabbit_binding:exists(Binding) =:= false andalso begin
        store(rabbit_khepri:is_enabled(), Binding),
        %% Federation still has to be notified. So run the callbacks as for a fanout exchange, whose own does nothing.
        AsFanout = setelement(3, Exchange, fanout),
        rabbit_exchange:callback(AsFanout, add_binding, rabbit_exchange:serial(AsFanout), [Exchange, Binding])
    end,
    ok = rabbit_binding:add(Binding, user());
bind(_, _, Binding) ->
    ok = rabbit_binding:add(Binding, user()).

%% Stores a binding without notifying its exchange. The first argument says whether the broker uses Khepri.
%% With Mnesia, RabbitMQ returns the notification instead of making it if it runs inside another transaction.
store(false, Binding) ->
    rabbit_mnesia:execute_mnesia_transaction(fun() -> rabbit_db_binding:create(Binding, fun(_, _) -> ok end) end);
store(true, {binding, _, _, Queue, _} = Binding) ->
    Path = rabbit_db_binding:khepri_route_path(Binding),
    Present = case rabbit_khepri:get(Path) of
        {ok, Set} -> Set;
        {error, {khepri, node_not_found, _}} -> sets:new([{version, 2}])
    end,
    Options = case rabbit_feature_flags:is_enabled(tie_binding_to_dest_with_keep_while_cond) of
        true -> #{keep_while => #{rabbit_db_queue:khepri_queue_path(Queue) => {if_node_exists, true}}};
        false -> #{}
    end,
    ok = rabbit_khepri:put(Path, sets:add_element(Binding, Present), Options).

%% Puts To in the place of From in the exchange's hash ring, so that it gets the same routing keys.
%% A member that boots meanwhile appends whichever of the two queues is bound but not in the ring. So if both are in it,
%% the earlier one has the true place.
take_place(Exchange, From, To) ->
    Rename = fun({chx_hash_ring, Name, Buckets, _}, _, _) ->
        Ring = [Destination || {_, Destination} <- lists:sort(maps:to_list(Buckets))],
        Renamed = case lists:search(fun(Destination) -> Destination =:= From orelse Destination =:= To end, Ring) of
            {value, From} -> [case Destination of From -> To; _ -> Destination end
                || Destination <- Ring, Destination =/= To];
            _ -> [Destination || Destination <- Ring, Destination =/= From]
        end,
        {chx_hash_ring, Name, maps:from_list(lists:enumerate(0, Renamed)), length(Renamed)}
    end,
    true = lists:member(rabbit_db_ch_exchange:create_binding(Exchange, To, 0, Rename), [created, ok]).
