%% Keeps restored queues from expiring before their applications have started.
%%
%% A process on each member uses these queues now and then, as a consumer would that comes and goes at once. It leaves
%% a queue alone once it has seen a real consumer, and ends after the grace time. It outlasts the command, and changes
%% nothing that would have to be undone.
-module(rmqcluster_backup_hold).
-export([start/2, run/2]).

round_ms() -> 250.

%% Holds the queues with these names, also those that are declared later.
start(Names, GraceMs) ->
    Members = rabbit_nodes:list_running(),
    [spawn(Node, rmqcluster_backup_hold, run, [Names, GraceMs])
        || Node <- Members -- rmqcluster_code:copy(rmqcluster_backup, Members)].

run(Names, GraceMs) ->
    group_leader(whereis(init), self()),
    rounds([{Name, now_ms()} || Name <- Names], now_ms() + GraceMs).

%% Each entry is a queue's name, and the time at which it is to be looked at again.
rounds(Entries, Until) ->
    Now = now_ms(),
    {Due, Later} = lists:partition(fun({_, Time}) -> Time =< Now end, Entries),
    Held = [{Name, Now + Ms} || {Name, _} <- Due, Ms <- look(Name), Now + Ms < Until] ++ Later,
    timer:sleep(round_ms()),
    Held =/= [] andalso rounds(Held, Until).

%% Returns in a list how long the queue may now be left alone. The list is empty if it needs no more holding.
look(Name) ->
    try
        {ok, Q} = rabbit_amqqueue:lookup(Name),
        case rmqcluster_backup_writer:setting(<<"expires">>, Q) of
            undefined -> [4 * round_ms()];  % Its policy may be still to come.
            Expires -> [Expires div 4 || not use(Q)]
        end
    catch _:_ -> [4 * round_ms()]
    end.

%% Uses the queue unless it has a consumer, and tells whether it has. For a classic queue, asking is enough.
use(Q) ->
    {ok, _, Consumers} = rabbit_amqqueue:stat(Q),
    Consumers =:= 0 andalso amqqueue:get_type(Q) =:= rabbit_quorum_queue andalso begin
        Consumer = {<<"rmqcluster-restore">>, self()},
        Meta = #{ack => true, prefetch => 0, args => [], username => <<"rmq-internal">>},
        Commands = [rabbit_fifo:make_checkout(Consumer, Spec, Meta) || Spec <- [{auto, {credited, 0}}, remove]],
        {ok, _} = rmqcluster_backup_enqueue:append(Q, [{Command, noreply} || Command <- Commands])
    end,
    Consumers > 0.

now_ms() -> erlang:monotonic_time(millisecond).
