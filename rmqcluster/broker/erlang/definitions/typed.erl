%% Returns a fun that restores the AMQP types of the arguments in a definitions document.
%% Where JSON alone would give a wrong type, it replaces the row's arguments with an AMQP table, which RabbitMQ's import
%% takes as it is. The types come from the row's field ExactField, and a JSON null becomes a void.
%% The JSON still decides which arguments the row has, since a restore may add or leave out some.
fun(ExactField) ->
    TypedRow = fun(#{<<"arguments">> := JsonArgs} = Row) when is_map(JsonArgs) ->
            Saved = rabbit_binary_parser:parse_table(base64:decode(maps:get(ExactField, Row, <<>>))),
            Exact = [Field || {Name, _, _} = Field <- Saved, is_map_key(Name, JsonArgs)]
                ++ [{Name, void, undefined} || {Name, null} <- maps:to_list(JsonArgs)],
            Others = maps:without([Name || {Name, _, _} <- Exact], JsonArgs),
            case Exact of [] -> Row; _ -> Row#{<<"arguments">> := Exact ++ rabbit_misc:to_amqp_table(Others)} end;
        (Row) -> Row end,
    fun(Document) -> maps:map(fun(_, Rows) when is_list(Rows) -> lists:map(TypedRow, Rows);
        (_, Other) -> Other end, Document) end
end.
