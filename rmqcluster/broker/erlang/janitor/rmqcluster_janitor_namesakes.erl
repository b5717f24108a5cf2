%% Protects the durable queues that have taken the name of a removed queue.
%%
%% If the lost member was alive, its old queue may expire or lose its consumers. RabbitMQ then deletes the record of
%% that name, whichever queue it belongs to. That queue goes on running with its messages, so its record is put back.
-module(rmqcluster_janitor_namesakes).
-export([guard/1, watch/1]).

pause_ms() -> 200.
guard_ms() -> 120000.  % after the member's return; RabbitMQ repeats a deletion that has timed out

%% Guards the names of these queues of a lost member. An exclusive queue deletes only its own record.
guard(Queues) ->
    Homes = [{amqqueue:get_name(Queue), node(amqqueue:get_pid(Queue))} || Queue <- Queues,
        not amqqueue:is_durable(Queue), amqqueue:get_exclusive_owner(Queue) =:= none],
    [Pid ! {guard, Homes} || Homes =/= [], Pid <- [whereis(rmqcluster_janitor_namesakes)], is_pid(Pid)].

watch(Guarded) ->
    receive
        {guard, Homes} ->
            Renew = fun(Name, Node) -> (maps:get(Name, Guarded, #{}))#{node => Node, until => deadline()} end,
            watch(maps:merge(Guarded, maps:map(Renew, maps:from_list(Homes))));
        _LateReply ->
            watch(Guarded)
    after case map_size(Guarded) of 0 -> infinity; _ -> pause_ms() end ->
        watch(rmqcluster_janitor:attempt(fun() -> check_all(Guarded) end, Guarded))
    end.

check_all(Guarded) ->
    Away = rabbit_nodes:list_members() -- nodes(),
    maps:filtermap(fun(Name, #{node := Node, until := Until} = Guard) ->
        case lists:member(Node, Away) of
            true -> {true, check(Name, Guard#{until := deadline()})};
            false -> now_ms() < Until andalso {true, check(Name, Guard)}
        end
    end, Guarded).

check(Name, Guard) ->
    case {rabbit_db_queue:get(Name), Guard} of
        {{ok, Queue}, _} ->
            %% The bindings vanish with the record, so they count only if it is still there afterwards.
            Bindings = rmqcluster_janitor:is_temporary(Queue) orelse rabbit_db_binding:get_all_for_destination(Name),
            case is_list(Bindings) andalso rmqcluster_janitor:recorded_pid(Queue) =/= none of
                true -> Guard#{namesake => {Queue, Bindings}};
                false -> Guard
            end;
        {_, #{namesake := {Queue, Bindings}}} ->
            is_led_here(amqqueue:get_type(Queue), amqqueue:get_pid(Queue)) andalso put_back(Queue, Bindings),
            Guard;
        _ ->
            Guard
    end.

%% A queue that a client deletes has stopped working before its record goes.
is_led_here(rabbit_quorum_queue, {Server, _}) ->
    is_pid(whereis(Server)) andalso [element(2, Row) || Row <- ets:lookup(ra_state, Server)] =:= [leader];
is_led_here(_, Pid) when is_pid(Pid), node(Pid) =:= node() ->
    try sys:statistics(Pid, get, 1000) of _ -> true catch exit:_ -> false end;
is_led_here(_, _) ->
    false.

put_back(Queue, Bindings) ->
    case rabbit_db_queue:create_or_get(Queue) of
        {created, _} ->
            Until = deadline(),
            Unbound = [Binding || Binding <- Bindings, not bind(Binding, Until)],
            Label = rabbit_misc:rs(amqqueue:get_name(Queue)),
            rmqcluster_janitor:note(
                cleanup, "put back the durable ~ts, which an older queue of that name had deleted", [Label]),
            Unbound =/= [] andalso rmqcluster_janitor:note(
                trouble, "could not put back ~b bindings of the ~ts; declare them again", [length(Unbound), Label]);
        {existing, _} ->
            ok
    end.

%% A write times out while the metadata store elects a leader, as it may when the lost member returns.
bind(Binding, Until) ->
    case rabbit_binding:add(Binding, <<"rmqcluster">>) of
        ok -> true;
        {error, timeout} -> timer:sleep(pause_ms()), now_ms() < Until andalso bind(Binding, Until);
        _ -> false
    end.

deadline() -> now_ms() + guard_ms().
now_ms() -> erlang:monotonic_time(millisecond).
