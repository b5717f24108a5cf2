%% The arguments of a new queue. Plan and journal are JSON, which has no void, decimal, timestamp, bytes or sizes of
%% numbers. So an entry of the journal also has them as an AMQP table, in which those that stay are the old queue's own.
-module(rmqcluster_arguments).
-export([with_table/1, table/1]).

%% For an entry that is about to be added to the journal.
with_table(#{<<"vhost">> := VHost, <<"name">> := Name, <<"arguments">> := Wanted} = Entry) ->
    Old = [Field || Q <- rmqcluster_queues:lookup(rabbit_misc:r(VHost, queue, Name)), Field <- amqqueue:get_arguments(Q)],
    Kept = [Field || {Key, _, _} = Field <- Old, as_json([Field]) == maps:with([Key], Wanted)],
    Changed = rabbit_misc:to_amqp_table(maps:without([Key || {Key, _, _} <- Kept], Wanted)),
    Entry#{<<"table">> => base64:encode(rabbit_binary_generator:generate_table(Kept ++ Changed))}.

table(#{<<"table">> := Table}) -> lists:sort(rabbit_binary_parser:parse_table(base64:decode(Table)));
table(#{<<"arguments">> := Arguments}) -> lists:sort(rabbit_misc:to_amqp_table(Arguments)).  % of an earlier release

as_json(Table) -> rabbit_json:decode(iolist_to_binary(rabbit_json:encode(rabbit_misc:amqp_table(Table)))).
