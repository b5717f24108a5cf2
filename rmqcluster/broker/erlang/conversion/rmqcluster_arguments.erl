%% Keeps the AMQP types of a queue's arguments through a conversion.
%% The plan and the journal (see rmqcluster_queues) are JSON, which has no voids, decimals, timestamps, bytes or sizes
%% of numbers. So each entry of the journal also has the new queue's arguments as an AMQP table. In that table, an
%% argument that does not change has the type that it has in the old queue.
-module(rmqcluster_arguments).
-export([with_table/1, table/1]).

%% Adds the encoded table to an entry that is about to be written to the journal.
with_table(#{<<"vhost">> := VHost, <<"name">> := Name, <<"arguments">> := Wanted} = Entry) ->
    OldFields = [Field || Q <- rmqcluster_queues:lookup(rabbit_misc:r(VHost, queue, Name)),
        Field <- amqqueue:get_arguments(Q)],
    Kept = [Field || {Key, _, _} = Field <- OldFields, as_json([Field]) == maps:with([Key], Wanted)],
    Changed = rabbit_misc:to_amqp_table(maps:without([Key || {Key, _, _} <- Kept], Wanted)),
    Entry#{<<"table">> => base64:encode(rabbit_binary_generator:generate_table(Kept ++ Changed))}.

%% Returns an entry's arguments as a sorted AMQP table. An entry from an earlier release has only the JSON.
table(#{<<"table">> := Table}) -> lists:sort(rabbit_binary_parser:parse_table(base64:decode(Table)));
table(#{<<"arguments">> := Arguments}) -> lists:sort(rabbit_misc:to_amqp_table(Arguments)).

%% Returns the table as it is after a round trip through JSON.
as_json(Table) -> rabbit_json:decode(iolist_to_binary(rabbit_json:encode(rabbit_misc:amqp_table(Table)))).
