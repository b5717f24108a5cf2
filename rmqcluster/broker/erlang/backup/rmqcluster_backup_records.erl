%% Turns the broker's messages into the records of a backup, and back. A record has only standard encodings.
%% It is a form (1 byte), a length (4 bytes), and that many bytes. The forms are:
%% 1. AMQP 0-9-1: exchange and routing key as short strings, the properties as a long string, and the body
%% 2. AMQP 1.0: exchange and routing key as short strings, and the message's sections
%% 3. an entry of a stream, as its publisher has encoded it
%% 4. entries that a stream's publisher has compressed: their number (2 bytes), the stream protocol's code for the
%%    compression (1 byte), their size without it (4 bytes), and the data
%% 5. no message, but the offset (8 bytes) of the stream's next entry, and the time (8 bytes) of that entry's chunk
%% 6. a routing key of more than 255 bytes as a long string, and a record of form 1 or 2 that has an empty key
-module(rmqcluster_backup_records).
-export([of_message/1, of_entry/1, of_chunk/2, split/1, message/2, entry/1]).

basic_class() -> 60.
%% Positions in the record 'P_basic'.
headers_field() -> 4.
expiration_field() -> 9.

%% Returns the record of a queue's message. One from AMQP 1.0 stays in that protocol. All others are in AMQP 0-9-1.
of_message(Stored) ->
    Message = rmqcluster_priorities:as_published(Stored),
    case mc:routing_keys(Message) of
        [Key | _] when byte_size(Key) > 255 -> record(6, [<<(byte_size(Key)):32>>, Key, of_message(Message, <<>>)]);
        [Key | _] -> of_message(Message, Key)
    end.

of_message(Message, Key) ->
    Exchange = mc:exchange(Message),
    Route = <<(byte_size(Exchange)), Exchange/binary, (byte_size(Key)), Key/binary>>,
    case Message of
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

%% Returns the record that precedes the entries of a stream's chunk, or those of them from Offset on.
of_chunk(Offset, Time) -> record(5, <<Offset:64, Time:64/signed>>).

record(Form, Data) -> [<<Form, (iolist_size(Data)):32>>, Data].

%% Returns the records of a batch as {Form, Data}.
split(<<>>) -> [];
split(<<Form, Size:32, Data:Size/binary, Rest/binary>>) -> [{Form, Data} | split(Rest)].

%% Returns the message of a record, for the queue with this name.
message({1, <<X, Exchange:X/binary, K, Key:K/binary, Size:32, Encoded:Size/binary, Body/binary>>}, Name) ->
    Properties = rabbit_framing_amqp_0_9_1:decode_properties(basic_class(), Encoded),
    %% RabbitMQ checks the properties as it would a publisher's, but a message from another protocol may have a longer
    %% expiration, or text in the headers CC and BCC. So these are put back after the check.
    Expiration = element(expiration_field(), Properties),
    Headers = case element(headers_field(), Properties) of
        undefined -> undefined;
        All -> [Header || {Field, Type, _} = Header <- All, Field =:= <<"CC">>, Type =:= array]
    end,
    Checked = setelement(expiration_field(), setelement(headers_field(), Properties, Headers), undefined),
    {ok, {mc, mc_amqpl, _, Annotations}} =
        mc_amqpl:message(rabbit_misc:r(Name, exchange, Exchange), Key, rabbit_basic:build_content(Checked, <<>>)),
    Message = {mc, mc_amqpl, rabbit_basic:build_content(Properties, Body), Annotations},
    case Expiration of undefined -> Message; _ -> mc:set_ttl(binary_to_integer(Expiration), Message) end;
message({2, <<X, Exchange:X/binary, K, Key:K/binary, Sections/binary>>}, _) ->
    mc:init(mc_amqp, Sections, #{x => Exchange, rk => [Key]});
message({3, Entry}, {resource, _, queue, Name}) -> mc_amqp:init_from_stream(Entry, #{x => <<>>, rk => [Name]});
message({6, <<Size:32, Key:Size/binary, Record/binary>>}, Name) ->
    mc:set_annotation(rk, [Key], message(hd(split(Record)), Name));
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
