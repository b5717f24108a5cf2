%% Looks after this broker's links of federated exchanges. broker/replicas/federation.py says what they could lose.
-module(rmqcluster_federation).
-export([survey/0, keep_queues/1, guard_sigterm/1, reconnect/0]).

link_ms() -> 500.
poll_ms() -> 5.

%% Returns the fields of `ExchangeLinks`, or null if this broker has no such link.
survey() ->
    %% This also lists the links that wait to reconnect, and have no process.
    Statuses = [Status || is_pid(whereis(rabbit_federation_status)), Row <- rabbit_federation_status:status(),
        #{type := exchange} = Status <- [maps:from_list(Row)]],
    case Statuses of
        [] -> null;
        _ ->
            #{count => length(Statuses), cluster_name => rabbit_nodes:cluster_name(), is_named => is_named(),
              is_named_at_boot => application:get_env(rabbit, cluster_name) =/= undefined,
              drain_disconnects => erlang:function_exported(rabbit_federation_exchange_link, reconnect_all, 0)}
    end.

is_named() -> rmqcluster_parameters:value(<<"cluster_name">>) =/= not_found.

%% Makes the running links keep their upstream queues when they end, as `resource-cleanup-mode: never` does.
%% The upstreams' definitions stay as they are, so the next link cleans up as usual when its policy is removed.
%% A queue that the next link would not find is not kept, because it would grow without a consumer.
keep_queues(IsStopping) ->
    Supervisor = whereis(rabbit_federation_exchange_link_sup_sup),
    is_pid(Supervisor) andalso (is_named() orelse rmqcluster_metadata:members() =:= [node()]) andalso begin
        Links = links(),
        IsStopping andalso spawn(fun() -> keep_new(Links, Supervisor) end),
        [catch erpc:receive_response(Request) || Request <- keep(Links)]
    end,
    null.

%% RabbitMQ 4.2 has renamed the links' scope.
links() ->
    [Link || Scope <- [rabbitmq_federation_pg_scope, rabbitmq_exchange_federation_pg_scope], is_pid(whereis(Scope)),
        Link <- pg:get_local_members(Scope, rabbit_federation_util:pgname(rabbit_federation_exchanges))].

%% A busy link need not be waited for: it handles this request before the later one that ends it.
keep(Links) ->
    [erpc:send_request(node(), sys, replace_state, [Link, fun without_cleanup/1, link_ms()]) || Link <- Links].

%% If several members stop at once, this one may still take over the links of another.
keep_new(Known, Supervisor) ->
    Links = links(),
    keep(Links -- Known),
    timer:sleep(poll_ms()),
    is_process_alive(Supervisor) andalso keep_new(Links, Supervisor).

%% The cleanup mode is the only field of an upstream that can be `default`.
without_cleanup(Upstream) when element(1, Upstream) =:= upstream ->
    list_to_tuple([case Field of default -> never; _ -> Field end || Field <- tuple_to_list(Upstream)]);
without_cleanup(Record) when element(1, Record) =:= gs2_state; element(1, Record) =:= state ->
    list_to_tuple(lists:map(fun without_cleanup/1, tuple_to_list(Record)));
without_cleanup(Other) -> Other.

%% Makes this broker keep those queues when it gets SIGTERM, which may delay its shutdown by TimeoutMs. The broker does
%% that itself, because the kernel also sends it the signal if its supervisor is killed. A second call changes nothing.
%% A debug function sees each signal before the event handlers do.
guard_sigterm(TimeoutMs) -> ok = sys:install(erl_signal_server, {rmqcluster, fun on_signal/3, TimeoutMs}).

on_signal(TimeoutMs, {in, {notify, sigterm}}, _Server) ->
    {_, Monitor} = spawn_monitor(fun() -> keep_queues(true) end),
    receive {'DOWN', Monitor, _, _, _} -> TimeoutMs after TimeoutMs -> TimeoutMs end;
on_signal(TimeoutMs, _Event, _Server) -> TimeoutMs.

%% Restarts the links that a drain has disconnected. Connected links ignore the request.
reconnect() ->
    rabbit_federation_exchange_link:reconnect_all(),
    null.
