%% Returns a function that gives a document's rows tables as arguments where JSON does not do; RabbitMQ's import takes
%% those as they are. The JSON says which arguments a row has, since a restore may add or leave out some. Its null is a
%% void.
fun(ExactField) ->
    TypedRow = fun(#{<<"arguments">> := Given} = Row) when is_map(Given) ->
            Saved = rabbit_binary_parser:parse_table(base64:decode(maps:get(ExactField, Row, <<>>))),
            Known = [Field || {Name, _, _} = Field <- Saved, is_map_key(Name, Given)]
                ++ [{Name, void, undefined} || {Name, null} <- maps:to_list(Given)],
            Others = maps:without([Name || {Name, _, _} <- Known], Given),
            case Known of [] -> Row; _ -> Row#{<<"arguments">> := Known ++ rabbit_misc:to_amqp_table(Others)} end;
        (Row) -> Row end,
    fun(Document) -> maps:map(fun(_, Listed) when is_list(Listed) -> lists:map(TypedRow, Listed);
        (_, Other) -> Other end, Document) end
end.
