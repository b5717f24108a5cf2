%% Turns the broker's messages into the records of a backup, and back. A record has only standard encodings.
%% It is a form (1 byte), a length (4 bytes), and that many bytes. The forms are:
%% 1. AMQP 0-9-1: exchange and routing key as short strings, the properties as a long string, and the body
%% 2. AMQP 1.0: exchange and routing key as short strings, and the message's sections
%% 3. an entry of a stream, as its publisher has encoded it
%% 4. entries that a stream's publisher has compressed: their number (2 bytes), the stream protocol's code for the
%%    compression (1 byte), their size without it (4 bytes), and the data
-module(rmqcluster_backup_records).
-export([of_message/1, of_entry/1, split/1, message/2, entry/1]).

basic_class() -> 60.

%% Returns the record of a queue's message. One from AMQP 1.0 stays in that protocol. All others are in AMQP 0-9-1.
of_message(Message) ->
    Exchange = mc:exchange(Message),
    [Key | _] = mc:routing_keys(Message),
    Route = <<(byte_size(Exchange)), Exchange/binary, (byte_size(Key)), Key/binary>>,
    case Message of
        %% A longer key is possible in AMQP 1.0 and MQTT, but not in a record.
        _ when byte_size(Key) > 255 -> of_message(mc:set_annotation(rk, [binary:part(Key, 0, 255)], Message));
        {mc, mc_amqp, _, _} ->
            %% The annotations x and rk hold the route, which would otherwise become part of the message.
            Bare = lists:foldl(fun(Name, Rest) -> element(2, mc:take_annotation(Name, Rest)) end, Message, [x, rk]),
            record(2, [Route, mc:protocol_state(Bare)]);
        _ ->
            {Properties, Body} = rabbit_basic:from_content(mc:protocol_state(mc:convert(mc_amqpl, Message))),
            Encoded = rabbit_framing_amqp_0_9_1:encode_properties(Properties),
            record(1, [Route, <<(byte_size(Encoded)):32>>, Encoded, Body])
    end.

%% Returns {Messages, Records} for an entry of a stream.
of_entry({batch, Count, 0, _, Entries}) -> {Count, [record(3, Entry) || <<Size:32, Entry:Size/binary>> <= Entries]};
of_entry({batch, Count, Compression, Size, Data}) -> {Count, record(4, [<<Count:16, Compression, Size:32>>, Data])};
of_entry(Entry) -> {1, record(3, Entry)}.

record(Form, Data) -> [<<Form, (iolist_size(Data)):32>>, Data].

%% Returns the records of a batch as {Form, Data}.
split(<<>>) -> [];
split(<<Form, Size:32, Data:Size/binary, Rest/binary>>) -> [{Form, Data} | split(Rest)].

%% Returns the message of a record, for the queue with this name.
message({1, <<X, Exchange:X/binary, K, Key:K/binary, Size:32, Encoded:Size/binary, Body/binary>>}, Name) ->
    Properties = rabbit_framing_amqp_0_9_1:decode_properties(basic_class(), Encoded),
    Content = rabbit_basic:build_content(Properties, Body),
    {ok, Message} = mc_amqpl:message(rabbit_misc:r(Name, exchange, Exchange), Key, Content),
    Message;
message({2, <<X, Exchange:X/binary, K, Key:K/binary, Sections/binary>>}, _) ->
    mc:init(mc_amqp, Sections, #{x => Exchange, rk => [Key]});
message({3, Entry}, {resource, _, queue, Name}) -> mc_amqp:init_from_stream(Entry, #{x => <<>>, rk => [Name]});
message({4, _}, _) -> rmqcluster_backup:fail("its publisher has compressed messages, which only a stream can take", []).

%% Returns what to write to a stream for a record of a stream. Consumers' filters need the filter value beside it.
entry({4, <<Count:16, Compression, Size:32, Data/binary>>}) -> {batch, Count, Compression, Size, Data};
entry({3, Entry}) ->
    Name = <<"x-stream-filter-value">>,
    try
        {_, _} = binary:match(Entry, Name),
        {utf8, Value} = mc:x_header(Name, mc_amqp:init_from_stream(Entry, #{})),
        {Value, Entry}
    catch _:_ -> Entry  % It has none, or is not in AMQP 1.0, which a stream does not demand.
    end.
