%% A job of the janitor: protects namesakes, the durable queues that were declared under the name of a lost member's
%% temporary queue after the janitor had removed it.
%%
%% If the lost member was only cut off, its old queue may expire or lose its consumers. RabbitMQ then deletes the record
%% with that name, whichever queue it belongs to by now. The namesake goes on running with its messages, so this job
%% puts its record back.
-module(rmqcluster_janitor_namesakes).
-export([guard/1, watch/1]).

pause_ms() -> 200.
guard_ms() -> 120000.  % how long after the member's return: RabbitMQ repeats a deletion that has timed out

%% Tells the job to guard the names of these queues of a lost member. Only transient queues that are not exclusive need
%% it: an exclusive queue deletes only its own record.
guard(Queues) ->
    Homes = [{amqqueue:get_name(Queue), node(amqqueue:get_pid(Queue))} || Queue <- Queues,
        not amqqueue:is_durable(Queue), amqqueue:get_exclusive_owner(Queue) =:= none],
    [Pid ! {guard, Homes} || Homes =/= [], Pid <- [whereis(rmqcluster_janitor_namesakes)], is_pid(Pid)].

%% Runs the job. Guarded maps each queue name to its guard, which has the lost `node`, the time `until` which it lasts
%% and, once there is one, the `namesake` with its bindings.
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

%% Checks each guarded name, and returns the guards that go on. A guard lasts while its member is away, and for
%% guard_ms() after that.
check_all(Guarded) ->
    Away = rabbit_nodes:list_members() -- nodes(),
    maps:filtermap(fun(Name, #{node := Node, until := Until} = Guard) ->
        case lists:member(Node, Away) of
            true -> {true, check(Name, Guard#{until := deadline()})};
            false -> now_ms() < Until andalso {true, check(Name, Guard)}
        end
    end, Guarded).

%% Returns the guard with the namesake's present record and bindings. If that record has vanished although the namesake
%% still runs on this broker, it is put back.
check(Name, Guard) ->
    case {rabbit_db_queue:get(Name), Guard} of
        {{ok, Queue}, _} ->
            %% The bindings vanish together with the record, so they count only if the record is still there afterwards.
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

%% Tells whether the queue still works and is led by this broker. A queue that a client deletes stops working before its
%% record goes, so it is not put back.
is_led_here(rabbit_quorum_queue, {Server, _}) ->
    is_pid(whereis(Server)) andalso [element(2, Row) || Row <- ets:lookup(ra_state, Server)] =:= [leader];
is_led_here(_, Pid) when is_pid(Pid), node(Pid) =:= node() ->
    try sys:statistics(Pid, get, 1000) of _ -> true catch exit:_ -> false end;
is_led_here(_, _) ->
    false.

%% Writes the queue's record and its bindings again, unless the name has been taken meanwhile.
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

%% Adds a binding, and tells whether that worked. A timeout is retried: writes time out while the metadata store elects
%% a leader, as it may when the lost member returns.
bind(Binding, Until) ->
    case rabbit_binding:add(Binding, <<"rmqcluster">>) of
        ok -> true;
        {error, timeout} -> timer:sleep(pause_ms()), now_ms() < Until andalso bind(Binding, Until);
        _ -> false
    end.

deadline() -> now_ms() + guard_ms().
now_ms() -> erlang:monotonic_time(millisecond).
