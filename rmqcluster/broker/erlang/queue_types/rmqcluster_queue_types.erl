%% Keeps ordinary AMQP 0-9-1 programs working in a vhost whose default queue type is quorum. It is a channel
%% interceptor, which a boot step registers before the broker accepts clients.
%%
%% A declaration that names no type gets the type of the existing queue, if there is one. A new queue becomes classic if
%% a quorum queue would be refused, would behave differently, or would not fit into memory. The other modules of this
%% directory make up for what else a quorum queue does differently. If anything here fails, RabbitMQ gets the client's
%% method unchanged.
-module(rmqcluster_queue_types).
-behaviour(rabbit_channel_interceptor).
-export([install/0, has_room/0]).
-export([description/0, applies_to/0, init/1, intercept/3]).

-rabbit_boot_step({rmqcluster_queue_types, [{description, "choose the types of queues that name none"},
    {mfa, {rmqcluster_queue_types, install, []}}, {requires, core_initialized}, {enables, recovery}]}).

-record('queue.declare', {ticket, queue, passive, durable, exclusive, auto_delete, nowait, arguments}).

answer_ms() -> 1000.
replica_bytes() -> 128 * 1024.  % the memory of an idle replica, as in operate/conversion/planner.py
broker_bytes() -> 128 * 1024 * 1024.  % the memory of a broker without queues
replicas_min() -> 100.  % so many always fit

%% The boot step. It runs again whenever the application `rabbit` is started, which empties the registry.
install() ->
    try
        %% Check first: a module that the registry rejects would crash it, and the broker with it.
        true = lists:member({added_to_rabbit_registry, 2}, rabbit_channel_interceptor:module_info(exports)),
        ok = rabbit_registry:register(channel_interceptor, <<"rmqcluster_queue_types">>, rmqcluster_queue_types)
    catch _:Reason ->
        logger:error("rmqcluster cannot choose the types of queues: ~0tP", [Reason, 14])
    end.

description() -> [{description, <<"Chooses the type of a queue whose declaration names none">>}].

%% RabbitMQ passes every method to every interceptor. It uses this list only to refuse all channels if two interceptors
%% name the same method, and the sharding plugin's names `queue.declare` and `basic.consume`.
applies_to() -> [].

init(Channel) -> {catch rabbit_channel:get_vhost(Channel), catch rabbit_channel:get_user(Channel)}.

intercept(Method, Content, Client) ->
    case element(1, Method) of
        'basic.publish' -> rmqcluster_transactions:published(), {Method, Content};
        'tx.commit' -> rmqcluster_transactions:committed(), {Method, Content};
        Name when Name =:= 'queue.declare'; Name =:= 'queue.delete'; Name =:= 'tx.select'; Name =:= 'basic.qos';
                  Name =:= 'basic.consume'; Name =:= 'basic.cancel' -> {checked(Method, Client), Content};
        _ -> {Method, Content}
    end.

%% Returns the method that the channel is to handle, or closes the channel.
checked(Method, {VHost, User}) ->
    %% Asking for the default fails while the vhost is being deleted.
    case (catch defaults_to_quorum(VHost)) =:= true andalso adapted(Method, VHost, User) of
        false -> Method;
        {refused, Error} -> rabbit_misc:protocol_error(Error);
        Adapted -> Adapted
    end.

adapted(Method, VHost, User) ->
    try
        case element(1, Method) of
            'queue.declare' -> declared(Method, VHost);
            'queue.delete' -> rmqcluster_deletion:checked(Method, VHost, User);
            'basic.consume' -> rmqcluster_exclusive:admitted(rmqcluster_prefetch:adapted(Method, VHost), VHost);
            'tx.select' -> rmqcluster_transactions:selected(), Method;
            _ -> rmqcluster_prefetch:adapted(Method, VHost)
        end
    catch _:Reason ->
        logger:warning("rmqcluster leaves a client's ~ts as it is: ~0tP", [element(1, Method), Reason, 14]),
        Method
    end.

defaults_to_quorum(VHost) ->
    Arguments = rabbit_amqqueue:augment_declare_args(VHost, true, false, false, []),
    rabbit_amqqueue:get_queue_type(Arguments) =:= rabbit_quorum_queue.

%% Adds a type to a declaration, unless it names one or is to get the default. RabbitMQ itself makes a transient,
%% exclusive or auto-delete queue classic.
declared(#'queue.declare'{passive = true} = Method, VHost) ->
    postpone_expiry(rmqcluster_creation:started(resource(Method, VHost))),
    Method;
declared(#'queue.declare'{durable = true, exclusive = false, auto_delete = false} = Method, VHost) ->
    {Resource, Arguments} = {resource(Method, VHost), Method#'queue.declare'.arguments},
    case rabbit_misc:table_lookup(Arguments, <<"x-queue-type">>) of
        undefined -> Method#'queue.declare'{arguments = lists:keysort(1, additions(Resource, Arguments) ++ Arguments)};
        {_, <<"quorum">>} -> rmqcluster_creation:existing(Resource), Method;
        _ -> Method
    end;
declared(#'queue.declare'{arguments = Arguments} = Method, VHost) ->
    %% RabbitMQ would call this declaration classic, and then not check that an existing quorum queue is of its kind.
    NamesType = lists:keymember(<<"x-queue-type">>, 1, Arguments),
    case NamesType orelse rmqcluster_creation:untyped(resource(Method, VHost)) =:= none of
        true -> Method;
        false -> Method#'queue.declare'{arguments = lists:keysort(1, type(<<"quorum">>) ++ Arguments)}
    end.

resource(#'queue.declare'{queue = Name}, VHost) ->
    rabbit_misc:r(VHost, queue, binary:replace(Name, [<<"\n">>, <<"\r">>], <<>>, [global])).

%% Returns the arguments to add to the declaration of a durable queue.
additions({resource, _, _, <<>>}, _) ->
    type(<<"classic">>);  % The server cannot name a quorum queue.
additions(Resource, Arguments) ->
    Queue = rmqcluster_creation:existing(Resource),
    case Queue =/= none andalso amqqueue:get_type(Queue) of
        false -> of_new_queue(Resource, Arguments);
        rabbit_classic_queue -> type(<<"classic">>);
        rabbit_stream_queue -> type(<<"stream">>);
        _ -> postpone_expiry(Queue), []
    end.

type(Type) -> [{<<"x-queue-type">>, longstr, Type}].

%% It waits until the declaration has counted the consumers, because postponing may add one for a moment.
postpone_expiry(Queue) ->
    Queue =/= none andalso amqqueue:get_type(Queue) =:= rabbit_quorum_queue andalso rmqcluster_expiry:expires(Queue)
        andalso rmqcluster_channel:afterwards(fun() -> rmqcluster_expiry:postpone(Queue) end).

local_type(Resource) ->
    case rabbit_amqqueue:lookup(Resource) of
        {ok, Queue} -> amqqueue:get_type(Queue);
        {error, not_found} -> none
    end.

of_new_queue(Resource, Arguments) ->
    Keys = [Key || {Key, _, _} <- Arguments],
    case {refuses(rabbit_classic_queue, Keys), refuses(rabbit_quorum_queue, Keys)} of
        {true, _} -> [];  % An argument such as x-delivery-limit shows that the client expects a quorum queue.
        {false, true} -> type(<<"classic">>);
        {false, false} -> of_either_type(Resource, Arguments)
    end.

%% Tells whether a queue of this type refuses one of these arguments. Those that no type knows are accepted by all.
refuses(Type, Keys) ->
    Foreign = rabbit_queue_type:arguments(queue_arguments) -- rabbit_queue_type:arguments(queue_arguments, Type),
    lists:any(fun(Key) -> lists:member(Key, Foreign) end, Keys).

%% Decides for a new queue whose arguments both types accept.
of_either_type(Resource, Arguments) ->
    Answers = erpc:multicall(rabbit_nodes:list_reachable(), rmqcluster_queue_types, has_room, [], answer_ms()),
    %% A member without this module, such as one that is being adopted, would answer the next declaration with 406.
    IsLacking = [Answer || {error, {exception, undef, _}} = Answer <- Answers] =/= [],
    NeedsClassic = lists:any(fun works_differently/1, Arguments) orelse has_namesake(Resource)
        orelse has_classic_policy(Resource, Arguments),
    IsFull = lists:member({ok, false}, Answers),
    if
        IsLacking -> [];
        NeedsClassic -> type(<<"classic">>);
        IsFull -> [{<<"x-rmqcluster-no-room">>, bool, true} | type(<<"classic">>)];  % `status` looks for this.
        true -> rmqcluster_channel:afterwards(fun() -> rmqcluster_untyped:mark(Resource) end), []
    end.

has_classic_policy({resource, VHost, _, _} = Resource, Arguments) ->
    Queue = rmqcluster_untyped:record(Resource, Arguments, rabbit_quorum_queue),
    rmqcluster_untyped:needs_classic(Queue, rabbit_policy:list(VHost), rabbit_policy:list_op(VHost)).

%% Tells whether a quorum queue would accept this argument, and yet is the wrong type for it.
works_differently({<<"x-expires">>, _, _}) -> true;  % Such queues come and go too quickly.
works_differently({<<"x-overflow">>, _, <<"reject-publish-dlx">>}) -> true;  % It would drop its oldest messages.
works_differently(_) -> false.

%% Tells whether a quorum queue of another vhost has the name that this one would have in Raft: `VHOST_NAME`.
has_namesake({resource, VHost, _, Name}) ->
    Joined = <<VHost/binary, "_", Name/binary>>,
    lists:any(fun({At, _}) ->
        <<OtherVHost:At/binary, "_", OtherName/binary>> = Joined,
        local_type(rabbit_misc:r(OtherVHost, queue, OtherName)) =:= rabbit_quorum_queue
    end, binary:matches(Joined, <<"_">>)).

%% Tells whether another replica fits into this member's memory. Idle replicas may take half of what the broker can use
%% before its alarm. The memory in use does not count: a passing backlog must not leave a queue with one copy for good.
%% It fails early in a boot, which the caller takes for an unknown answer.
has_room() ->
    Fitting = (rmqcluster_limits:memory_limit() - broker_bytes()) / 2 / replica_bytes(),
    ets:info(ra_state, size) + 1 =< max(replicas_min(), Fitting).
