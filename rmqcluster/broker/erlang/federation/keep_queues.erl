%% Makes this broker's running links keep their upstream queues when they end, as `resource-cleanup-mode: never` does.
%% The upstreams' definitions stay as they are, so the next link cleans up as usual when its policy is removed.
%% A queue that the next link would not find is not kept, because it would grow without a consumer.
%% The first argument is exchange_links.erl.
fun(ExchangeLinks, IsStopping) ->
    %% The cleanup mode is the only field of an upstream that can be `default`.
    WithoutCleanup = fun
        Again(Upstream) when element(1, Upstream) =:= upstream ->
            list_to_tuple([case Field of default -> never; _ -> Field end || Field <- tuple_to_list(Upstream)]);
        Again(Record) when element(1, Record) =:= gs2_state; element(1, Record) =:= state ->
            list_to_tuple(lists:map(Again, tuple_to_list(Record)));
        Again(Other) -> Other
    end,
    %% A busy link need not be waited for: it handles this request before the later one that ends it.
    Keep = fun(Links) ->
        [erpc:send_request(node(), sys, replace_state, [Link, WithoutCleanup, 500]) || Link <- Links]
    end,
    %% If several members stop at once, this one may still take over the links of another.
    KeepNew = fun Watch(Known, Supervisor) ->
        Links = ExchangeLinks(),
        Keep(Links -- Known),
        timer:sleep(5),
        is_process_alive(Supervisor) andalso Watch(Links, Supervisor)
    end,

    LinkSupervisor = whereis(rabbit_federation_exchange_link_sup_sup),
    HasLastingName = fun() ->
        (fun(ParameterKey) -> case catch rabbit_runtime_parameters:value_global(atom_to_binary(ParameterKey)) of ParameterValue when is_tuple(ParameterValue); ParameterValue =:= not_found -> rabbit_runtime_parameters:value_global(ParameterKey); ParameterValue -> ParameterValue end end)(cluster_name) =/= not_found orelse rabbit_nodes:all() =:= [node()]
    end,
    is_pid(LinkSupervisor) andalso HasLastingName() andalso begin
        Running = ExchangeLinks(),
        IsStopping andalso spawn(fun() -> KeepNew(Running, LinkSupervisor) end),
        lists:foreach(fun(Request) -> catch erpc:receive_response(Request) end, Keep(Running))
    end,
    null
end.
