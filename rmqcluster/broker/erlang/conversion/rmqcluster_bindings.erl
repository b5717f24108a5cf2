%% Gives one queue the bindings of another, so that exchanges route to it as they did to that one. It can be repeated
%% after a death at any point.
-module(rmqcluster_bindings).
-export([hand_over/2]).
-import(rmqcluster_tools, [user/0]).

%% For bindings that all lead to one queue. That queue stays bound, but loses its place in every hash ring.
hand_over(Bindings, To) ->
    Typed = [{routing_type(Exchange), Exchange, Binding}
        || {binding, Source, _, _, _} = Binding <- Bindings, {ok, Exchange} <- [rabbit_exchange:lookup(Source)]],
    [bind(Type, Exchange, setelement(4, Binding, To)) || {Type, Exchange, Binding} <- Typed],
    Rings = [{Source, From} || {<<"x-consistent-hash">>, _, {binding, Source, _, From, _}} <- Typed],
    [take_place(Source, From, To) || {Source, From} <- lists:usort(Rings)],
    ok.

%% A delayed exchange passes its bindings on to the type that it routes like. Without its plugin, a type does nothing.
routing_type(Exchange) ->
    Type = case {element(3, Exchange), rabbit_misc:table_lookup(element(7, Exchange), <<"x-delayed-type">>)} of
        {'x-delayed-message', {_, Inner}} when is_binary(Inner) -> Inner;
        {Own, _} -> atom_to_binary(Own)
    end,
    Enabled = [atom_to_binary(Name) || {Name, _} <- rabbit_registry:lookup_all(exchange)],
    lists:member(Type, Enabled) andalso Type.

%% If these two heard of a new binding, one would append the queue to its ring, and the other send it old messages.
bind(Type, Exchange, Binding) when Type =:= <<"x-consistent-hash">>; Type =:= <<"x-recent-history">> ->
    rabbit_binding:exists(Binding) =:= false andalso begin
        store(rabbit_khepri:is_enabled(), Binding),
        %% Federation has to hear of it. A fanout exchange itself does nothing.
        AsFanout = setelement(3, Exchange, fanout),
        rabbit_exchange:callback(AsFanout, add_binding, rabbit_exchange:serial(AsFanout), [Exchange, Binding])
    end,
    ok = rabbit_binding:add(Binding, user());
bind(_, _, Binding) ->
    ok = rabbit_binding:add(Binding, user()).

%% Inside another transaction, RabbitMQ returns the call of the exchange instead of making it.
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

%% A key belongs to a position in the ring. A member that boots meanwhile appends whichever of the two queues is bound
%% and not in the ring, so the earlier one has the true place.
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
