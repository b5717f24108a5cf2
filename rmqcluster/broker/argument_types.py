"""The AMQP types of arguments, which JSON loses: how rows keep them, and the Erlang that reads and writes them. Pure.

RabbitMQ exports a void as the text "undefined", a decimal as a float, and bytes as text; it imports every integer as
64 bits. A headers exchange then routes differently, and `unbind`, which compares the types, misses the binding.
"""

from collections.abc import Mapping
from typing import Any

EXACT = "amqp_arguments"  # a field of a backup's row: its arguments as an AMQP table, in base64
_VOID, _BYTES = "undefined", "Not UTF-8, base64 is: "

# `Shown`: a binding's arguments as a file would have them. No file can have a decimal, so none equals one.
# `Bindings`: all rows, with such arguments.
SHOWN = """
Shown = fun(Table) -> maps:merge(rabbit_misc:amqp_table(Table), maps:from_list(
    [{Name, null} || {Name, void, _} <- Table]
    ++ [{Name, #{decimal => [Digits, Scale]}} || {Name, decimal, {Scale, Digits}} <- Table])) end,
Bindings = fun() -> [#{vhost => VHost, source => Source, destination => To, destination_type => Kind,
        routing_key => Key, arguments => Shown(Table)}
    || {binding, {resource, VHost, _, Source}, Key, {resource, _, Kind, To}, Table} <- rabbit_binding:list_explicit()]
    end,"""

# `Typed`: a document whose rows have tables as arguments where JSON does not do; RabbitMQ's import takes those as they
# are. The JSON says which arguments a row has, since a restore may add or leave out some. Its null is a void.
TYPED = f"""
TypedRow = fun(#{{<<"arguments">> := Given}} = Row) when is_map(Given) ->
        Saved = rabbit_binary_parser:parse_table(base64:decode(maps:get(<<"{EXACT}">>, Row, <<>>))),
        Known = [Field || {{Name, _, _}} = Field <- Saved, is_map_key(Name, Given)]
            ++ [{{Name, void, undefined}} || {{Name, null}} <- maps:to_list(Given)],
        Others = maps:without([Name || {{Name, _, _}} <- Known], Given),
        case Known of [] -> Row; _ -> Row#{{<<"arguments">> := Known ++ rabbit_misc:to_amqp_table(Others)}} end;
    (Row) -> Row end,
Typed = fun(Document) -> maps:map(fun(_, Listed) when is_list(Listed) -> lists:map(TypedRow, Listed);
    (_, Other) -> Other end, Document) end,"""


def is_ambiguous(row: Mapping[str, Any]) -> bool:
    """Might an import of its JSON alone give an argument another value, and not only another width?"""
    return any(
        isinstance(value, float) or (isinstance(value, str) and (value == _VOID or value.startswith(_BYTES)))
        for value in (row.get("arguments") or {}).values()
    )
