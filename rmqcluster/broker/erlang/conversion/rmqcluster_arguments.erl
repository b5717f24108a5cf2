%% Keeps the AMQP types of a queue's arguments through a conversion.
%% The plan and the journal (see rmqcluster_queues) are JSON, which has no voids, decimals, timestamps, bytes or sizes
%% of numbers. So each entry of the journal also has the new queue's arguments as an AMQP table. In that table, an
%% argument that does not change has the type that it has in the old queue.
-module(rmqcluster_arguments).
-export([with_table/1, table/1]).

%% Adds the encoded table to an entry that is about to be written to the journal.
with_table(#{<<"vhost">> := VHost, <<"name">> := Name, <<"arguments">> := Wanted} = Entry) ->
    Old = rmqcluster_queues:lookup(rabbit_misc:r(VHost, queue, Name)),
    OldFields = lists:flatmap(fun amqqueue:get_arguments/1, Old),
    Kept = [Field || {Key, _, _} = Field <- OldFields, as_json([Field]) == maps:with([Key], Wanted)],
    Declared = Kept ++ rabbit_misc:to_amqp_table(maps:without([Key || {Key, _, _} <- Kept], Wanted)),
    Table = case {Old, Wanted} of
        {[Q], #{<<"x-queue-type">> := <<"quorum">>}} -> with_own(Q, Declared);
        _ -> Declared
    end,
    Entry#{<<"table">> => base64:encode(rabbit_binary_generator:generate_table(Table))}.

%% Adds the arguments with which a quorum queue goes on acting like the old one (shared/rmqcluster_untyped.erl).
with_own(Old, Declared) ->
    Maximum = [Field || {<<"x-max-priority">>, _, _} = Field <- amqqueue:get_arguments(Old)]
        ++ rmqcluster_priorities:as_declared(Old),
    MayAdd = case amqqueue:get_type(Old) of
        rabbit_classic_queue -> rmqcluster_dead_letters:may_add();
        _ -> rmqcluster_untyped:added(Old) =/= []
    end,
    New = rabbit_policy:set(rmqcluster_untyped:record(amqqueue:get_name(Old), Declared, rabbit_quorum_queue)),
    Added = [Field || MayAdd, Field <- rmqcluster_dead_letters:additions(New)],
    Arguments = rmqcluster_untyped:with_additions(Added, Declared) ++ rmqcluster_priorities:renamed(Maximum),
    case amqqueue:get_type(Old) =:= rabbit_classic_queue orelse rmqcluster_untyped:is_marked(Old) of
        true -> rmqcluster_untyped:marked(Arguments);
        false -> Arguments
    end.

%% Returns an entry's arguments as a sorted AMQP table. An entry from an earlier release has only the JSON.
table(#{<<"table">> := Table}) -> lists:sort(rabbit_binary_parser:parse_table(base64:decode(Table)));
table(#{<<"arguments">> := Arguments}) -> lists:sort(rabbit_misc:to_amqp_table(Arguments)).

%% Returns the table as it is after a round trip through JSON.
as_json(Table) -> rabbit_json:decode(iolist_to_binary(rabbit_json:encode(rabbit_misc:amqp_table(Table)))).
