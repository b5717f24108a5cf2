%% Appends restored messages to a quorum queue's Raft log, a whole batch in one step.
%%
%% A queue that rejects publishes leaves that to its clients, so here it takes back all that it had, even the messages
%% that its consumers held beyond its limit.
%%
%% A message's TTL counts from when it is enqueued, and applications start only after the restore. So a shorter TTL is
%% raised to the grace time. The queue's own TTL is changed before such messages and put back after them, in the same
%% step, so that no publisher's message comes between. If only a part of the step survives a crash, RabbitMQ puts it
%% back within seconds. In a delay queue, the TTL is the messages' schedule, and stays as it is.
-module(rmqcluster_backup_enqueue).
-export([write/3, append/2]).
-import(rmqcluster_backup, [fail/2]).
-import(rmqcluster_backup_writer, [deleted/0]).

answer_ms() -> 5000.
patience_ms() -> 60000.

%% Returns once the queue has all of these records.
write(Q, Records, #{<<"grace_ms">> := GraceMs, <<"had_consumers">> := HadConsumers}) ->
    Name = amqqueue:get_name(Q),
    IsDelay = not HadConsumers andalso rmqcluster_backup_writer:dead_letters(Q),
    Ttl = rmqcluster_backup_writer:setting(<<"message-ttl">>, Q),
    Least = case IsDelay of true -> 0; false -> GraceMs end,
    Messages = [with_ttl(rmqcluster_priorities:ranked(rmqcluster_backup_records:message(Record, Name), [Q]), Ttl, Least)
                || Record <- Records],
    First = case get({sequence, Name}) of undefined -> 1; Next -> Next end,
    put({sequence, Name}, First + length(Messages)),
    Config = case lists:all(fun({Needed, _}) -> Needed =:= Ttl end, Messages) of
        true -> #{msg_ttl => Ttl};
        false -> (config(Q))#{msg_ttl => Ttl}
    end,
    confirm(Q, commands(Messages, First, Ttl, Config), First + length(Messages) - 1, now_ms() + patience_ms()).

%% Returns the TTL that the queue must have when it takes the message, and the message. Any number is less than
%% undefined. Without the annotation, a consumer of AMQP 0-9-1 still gets the message's own property.
with_ttl(Message, QueueTtl, Least) ->
    Ttl = mc:ttl(Message),
    if
        Ttl >= Least -> {max(QueueTtl, Least), Message};
        element(2, Message) =:= mc_amqpl -> {Least, element(2, mc:take_annotation(ttl, Message))};
        true -> {Least, mc:set_ttl(Least, Message)}
    end.

%% Adds the annotation by which RabbitMQ 4.4 delays a message. A publisher's channel would have added it.
with_delivery_time(Message) ->
    case mc:x_header(<<"x-opt-delivery-time">>, Message) of
        {_, Time} when is_integer(Time) -> mc:set_annotation(dt, Time, Message);
        _ -> Message
    end.

%% Returns the commands for a queue that has this TTL now, and is to end with Config.
commands([], _, Ttl, #{msg_ttl := Ttl}) -> [];
commands([], _, _, Config) -> [configure(Config)];
commands([{Ttl, Message} | Rest], Sequence, Ttl, Config) ->
    Enqueue = rabbit_fifo:make_enqueue(self(), Sequence, mc:prepare(store, with_delivery_time(Message))),
    [{Enqueue, {notify, Sequence, self()}} | commands(Rest, Sequence + 1, Ttl, Config)];
commands([{Ttl, _} | _] = Messages, Sequence, _, Config) ->
    [configure(Config#{msg_ttl := Ttl}) | commands(Messages, Sequence, Ttl, Config)].

%% Returns the queue's present configuration, in the form in which it takes a new one.
config(Q) ->
    Server = case leader(Q) of {ok, {Leader, _}} -> Leader; error -> fail("it has no leader", []) end,
    {ok, #{machine := #{config := Config}}, _} = ra:member_overview(Server, answer_ms()),
    Config#{
        single_active_consumer_on => map_get(consumer_strategy, Config) =:= single_active,
        become_leader_handler => {rabbit_quorum_queue, become_leader, [amqqueue:get_name(Q)]},
        created => erlang:system_time(millisecond)
    }.

configure(Config) -> {rabbit_fifo:make_update_config(Config), noreply}.

%% Appends the commands until the last message is confirmed. The queue drops those whose sequence number it has seen.
confirm(Q, Commands, Last, Until) ->
    Outcome = case append(Q, Commands) of
        {ok, Leader} -> await(Q, Leader, Last, Until);
        error -> timer:sleep(500)
    end,
    Outcome =:= confirmed orelse begin
        rabbit_amqqueue:exists(amqqueue:get_name(Q)) orelse deleted(),
        now_ms() < Until orelse fail("it has no majority, and does not confirm messages", []),
        rmqcluster_backup:keep_alive(),
        confirm(Q, Commands, Last, Until)
    end.

%% Waits for the confirm while the leader stays the same, so that a slow queue is not sent the batch twice.
await(Q, Leader, Last, Until) ->
    Name = amqqueue:get_name(Q),
    receive
        {'$gen_cast', {queue_event, Name, {_, {applied, Replies}}}} ->
            case lists:keyfind(Last, 1, Replies) of
                false -> await(Q, Leader, Last, Until);
                {_, ok} -> confirmed;
                _ -> deleted()  % It does not know the earlier sequence numbers.
            end;
        {'$gen_cast', {queue_event, _, _}} -> await(Q, Leader, Last, Until)
    after answer_ms() ->
        now_ms() < Until andalso leader(Q) =:= {ok, Leader} andalso await(Q, Leader, Last, Until)
    end.

%% Sends {Command, ReplyMode} pairs to the leader, which appends them with nothing between them. Returns {ok, Leader}
%% as `leader` does. The commands bear that member's time, as all others in the log do.
append(Q, Commands) ->
    try
        {ok, {{_, Node} = Server, _}} = Leader = leader(Q),
        Stamp = #{ts => erpc:call(Node, erlang, system_time, [millisecond], answer_ms())},
        gen_statem:cast(Server, {commands, [{'$usr', Stamp, Command, Mode} || {Command, Mode} <- Commands]}),
        Leader
    catch _:_ -> error
    end.

%% Returns {ok, {Server, Term}}. With the term, a leader that was elected again counts as another.
leader(Q) ->
    try
        {ok, _, Server} = ra:members(rmqcluster_backup_quorum:replicas(Q), answer_ms()),
        #{term := Term} = ra:key_metrics(Server),
        {ok, {Server, Term}}
    catch _:_ -> error
    end.

now_ms() -> erlang:monotonic_time(millisecond).
