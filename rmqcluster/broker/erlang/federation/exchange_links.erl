%% Returns the processes of this broker's links for federated exchanges. RabbitMQ 4.2 has renamed their scope.
fun() ->
    [Link || Scope <- [rabbitmq_federation_pg_scope, rabbitmq_exchange_federation_pg_scope], is_pid(whereis(Scope)),
        Link <- pg:get_local_members(Scope, rabbit_federation_util:pgname(rabbit_federation_exchanges))]
end.
