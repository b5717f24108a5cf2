%% Returns a function that lists all bindings as rows. Shown is shown_arguments.erl.
fun(Shown) ->
    fun() -> [#{vhost => VHost, source => Source, destination => To, destination_type => Kind,
            routing_key => Key, arguments => Shown(Table)}
        || {binding, {resource, VHost, _, Source}, Key, {resource, _, Kind, To},
            Table} <- rabbit_binding:list_explicit()]
    end
end.
