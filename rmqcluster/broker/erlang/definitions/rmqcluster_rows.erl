%% Turns the broker's records into the rows of a definitions file, and rows into JSON.
-module(rmqcluster_rows).
-export([bindings/0, binding/1, shown_arguments/1, exchange/1, queue_type/2, json/1, json_array/1, is_encodable/1]).

%% Returns the rows of all bindings.
bindings() -> lists:map(fun binding/1, rabbit_binding:list_explicit()).

binding({binding, {resource, VHost, _, Source}, Key, {resource, _, Kind, To}, Table}) ->
    #{vhost => VHost, source => Source, destination => To, destination_type => Kind, routing_key => Key,
      arguments => shown_arguments(Table)}.

%% Converts a binding's arguments from an AMQP table to the map that a definitions file would have.
%% A void becomes null. No file can express a decimal, so it becomes an object that no file's number can equal.
shown_arguments(Table) ->
    Voids = [{Name, null} || {Name, void, _} <- Table],
    Decimals = [{Name, #{decimal => [Digits, Scale]}} || {Name, decimal, {Scale, Digits}} <- Table],
    maps:merge(rabbit_misc:amqp_table(Table), maps:from_list(Voids ++ Decimals)).

%% Returns the fields of an exchange's row. Its arguments are still an AMQP table.
exchange(Exchange) ->
    [exchange, {resource, VHost, exchange, Name}, Type, IsDurable, IsAutoDelete, IsInternal, Table | _] =
        tuple_to_list(Exchange),
    #{vhost => VHost, name => Name, type => Type, durable => IsDurable, auto_delete => IsAutoDelete,
      internal => IsInternal, arguments => Table}.

%% Returns `classic`, `quorum` or `stream`, or Default for a queue of another type.
queue_type(Queue, Default) ->
    Types = #{rabbit_classic_queue => classic, rabbit_quorum_queue => quorum, rabbit_stream_queue => stream},
    maps:get(amqqueue:get_type(Queue), Types, Default).

json(Term) -> iolist_to_binary(rabbit_json:encode(Term)).

%% Encodes the rows one by one, and skips those that JSON cannot hold. Clients may choose such names and arguments,
%% but no definitions file can have them.
json_array(Rows) -> ["[", lists:join(",", [Text || Row <- Rows, Text <- [catch json(Row)], is_binary(Text)]), "]"].

is_encodable(Row) -> is_binary(catch json(Row)).
