%% Imports definitions, with the AMQP types of their arguments. ExactField is the field of a row that has those types.
%% The functions return "" on success, and otherwise RabbitMQ's reason as text.
-module(rmqcluster_import).
-export([provision/2, restore/2]).

%% Imports definitions that are given as JSON in base64.
%% This works like the broker's `load_definitions` and its HTTP API, with one difference: a vhost whose row has no
%% default queue type keeps its present one. RabbitMQ would reset it, which would undo a conversion.
provision(ExactField, Encoded) ->
    Result = (catch begin
        {ok, Document} = rabbit_json:try_decode(base64:decode(Encoded)),
        import(ExactField, with_present_types(Document))
    end),
    refusal(Result, -1).

%% Imports parsed definitions as they are.
restore(ExactField, Document) -> refusal(catch import(ExactField, Document), 20).

refusal(ok, _) -> <<>>;
refusal(Reason, Depth) -> unicode:characters_to_binary(io_lib:format("~0tP", [Reason, Depth])).

with_present_types(#{<<"vhosts">> := Rows} = Document) ->
    Document#{<<"vhosts">> := lists:map(fun with_present_type/1, Rows)};
with_present_types(Document) -> Document.

with_present_type(#{<<"name">> := Name} = Row) ->
    Metadata = maps:get(<<"metadata">>, Row, #{}),
    case catch {maps:get(<<"default_queue_type">>, Metadata, null), vhost:get_metadata(rabbit_vhost:lookup(Name))} of
        {Given, #{default_queue_type := Type}} when is_binary(Type), Given =:= null orelse Given =:= <<"undefined">> ->
            Row#{<<"metadata">> => Metadata#{<<"default_queue_type">> => Type}};
        _ -> Row
    end.

import(ExactField, Document) ->
    rabbit_definitions:import_parsed(maps:map(fun(_, Section) -> typed_section(ExactField, Section) end, Document)).

typed_section(ExactField, Rows) when is_list(Rows) -> [typed(ExactField, Row) || Row <- Rows];
typed_section(_, Other) -> Other.

%% Where JSON alone would give a wrong type, this replaces the row's arguments with an AMQP table, which RabbitMQ's
%% import takes as it is. A JSON null becomes a void.
%% The JSON still decides which arguments the row has, since a restore may add or leave out some.
typed(ExactField, #{<<"arguments">> := Arguments} = Row) when is_map(Arguments) ->
    Saved = rabbit_binary_parser:parse_table(base64:decode(maps:get(ExactField, Row, <<>>))),
    Exact = [Field || {Name, _, _} = Field <- Saved, is_map_key(Name, Arguments)]
        ++ [{Name, void, undefined} || {Name, null} <- maps:to_list(Arguments)],
    Others = maps:without([Name || {Name, _, _} <- Exact], Arguments),
    case Exact of
        [] -> Row;
        _ -> Row#{<<"arguments">> := Exact ++ rabbit_misc:to_amqp_table(Others)}
    end;
typed(_, Row) -> Row.
