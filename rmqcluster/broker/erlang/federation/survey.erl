%% Returns the fields of `ExchangeLinks` for this broker, or null if it has no link for a federated exchange.
%% The arguments are exchange_links.erl and outdated_queue.erl.
fun(ExchangeLinks, OutdatedQueue) ->
    %% This also lists the links that wait to reconnect, and have no process.
    Statuses = [Status || is_pid(whereis(rabbit_federation_status)), Row <- rabbit_federation_status:status(),
        #{type := exchange} = Status <- [maps:from_list(Row)]],
    IdsOf = fun(Server) ->
        [Id || State <- tuple_to_list(Server), element(1, State) =:= state,
            #{id := Id, vhost := VHost, exchange := Exchange, upstream := Upstream} <- Statuses,
            lists:member({resource, VHost, exchange, Exchange}, tuple_to_list(State)),
            rabbit_federation_util:find_upstreams(Upstream, [element(2, State)]) =/= []]
    end,
    case Statuses of
        [] -> null;
        _ ->
            Name = rabbit_nodes:cluster_name(),
            %% A link that is still connecting does not answer. It is going to use the present name.
            Requests = [erpc:send_request(node(), sys, get_state, [Link, 5000]) || Link <- ExchangeLinks()],
            Servers = [Server || Request <- Requests, Server <- [catch erpc:receive_response(Request)],
                element(1, Server) =:= gs2_state],
            #{count => length(Statuses),
              cluster_name => Name,
              is_named => rabbit_runtime_parameters:value_global(cluster_name) =/= not_found,
              drain_disconnects => erlang:function_exported(rabbit_federation_exchange_link, reconnect_all, 0),
              outdated => maps:from_list([{Id, Queue}
                  || Server <- Servers, Queue <- OutdatedQueue(Server, Name), Id <- IdsOf(Server)])}
    end
end.
