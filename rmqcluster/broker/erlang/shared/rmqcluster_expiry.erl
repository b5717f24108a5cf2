%% Postpones the expiry of a quorum queue. Declaring a classic queue does that, and so do a change of its policy and a
%% restart. A quorum queue counts only from the time at which its last consumer left. It looks every few seconds whether
%% its time is up, and then is deleted with its messages.
-module(rmqcluster_expiry).
-export([expires/1, postpone/1, postpone_now/1, is_being_deleted/1]).

answer_ms() -> 5000.
margin_ms() -> 1000.  % for a postponement to take effect, and for the members' clocks
deletion_ms() -> 250.  % from a queue's decision until it takes no more commands

expires(Queue) -> amqqueue:get_type(Queue) =:= rabbit_quorum_queue andalso lifetime(Queue) =/= undefined.

lifetime(Queue) -> rabbit_queue_type_util:args_policy_lookup(<<"expires">>, fun erlang:min/2, Queue).

%% The caller does not wait for the queue's disks.
postpone(Queue) ->
    spawn(fun() -> subscribe(Queue) end),
    ok.

%% Returns `ok`, `gone` if no replica runs any more, or `unknown`.
postpone_now(Queue) ->
    {_, Monitor} = spawn_monitor(fun() -> exit(subscribe(Queue)) end),
    receive
        {'DOWN', Monitor, _, _, {ok, _, _}} -> ok;
        {'DOWN', Monitor, _, _, {error, {shutdown, delete}}} -> gone;
        {'DOWN', Monitor, _, _, {error, {no_more_servers_to_try, _}}} -> gone;
        {'DOWN', Monitor, _, _, _} -> unknown
    end.

%% Subscribes for no message at all, so that the queue removes the consumer in the same step. A queue with a single
%% active consumer removes it only when its process ends, and its priority keeps it from displacing another meanwhile.
subscribe(Queue) ->
    Consumer = {<<"rmqcluster-expiry">>, self()},
    Command = rabbit_fifo:make_checkout(Consumer, {once, 0, simple_prefetch}, #{priority => -(1 bsl 63)}),
    ra:process_command(servers(Queue), Command, answer_ms()).

servers(Queue) ->
    {RaName, Leader} = amqqueue:get_pid(Queue),
    [{RaName, Node} || Node <- [Leader | rmqcluster_queue_records:replica_nodes(Queue) -- [Leader]]].

%% Tells whether it is too late to keep this expiring queue. If its time is nearly up, this postpones that first.
is_being_deleted(Queue) ->
    case time_left(Queue) of
        Left when is_integer(Left) -> Left < margin_ms() andalso is_gone_after_postponing(Queue, Left);
        stopped -> postpone_now(Queue) =:= gone;
        unknown -> false
    end.

is_gone_after_postponing(Queue, Left) ->
    {Microseconds, Outcome} = timer:tc(fun() -> postpone_now(Queue) end),
    case Outcome =:= ok andalso Microseconds div 1000 >= Left of
        true -> timer:sleep(deletion_ms()), postpone_now(Queue) =:= gone;
        false -> Outcome =:= gone
    end.

%% A replica on this member answers even while the leader is frozen. If it lags, the time only seems shorter.
time_left(Queue) ->
    Servers = servers(Queue),
    Server = hd([Local || {_, Node} = Local <- Servers, Node =:= node()] ++ Servers),
    case rmqcluster_fifo:idle_since(Server, margin_ms()) of
        in_use -> margin_ms();
        Since when is_integer(Since) -> Since + lifetime(Queue) - erlang:system_time(millisecond);
        Other -> Other
    end.
