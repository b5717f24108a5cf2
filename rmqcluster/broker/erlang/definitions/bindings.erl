%% Returns a fun that lists all bindings as rows of a definitions file.
%% Shown is the fun in shown_arguments.erl, which converts their arguments.
fun(Shown) ->
    fun() -> [#{vhost => VHost, source => Source, destination => To, destination_type => Kind,
            routing_key => Key, arguments => Shown(Table)}
        || {binding, {resource, VHost, _, Source}, Key, {resource, _, Kind, To},
            Table} <- rabbit_binding:list_explicit()]
    end
end.
