%% Keeps ordinary AMQP 0-9-1 programs working in a vhost whose default queue type is quorum. It is a channel
%% interceptor, which a boot step registers before the broker accepts clients.
%%
%% A declaration that names no type gets the type of the existing queue, if there is one, and otherwise the one that
%% rmqcluster_new_queues.erl chooses. The other modules of this directory make up for what a quorum queue does
%% differently. If anything here fails, RabbitMQ gets the client's method unchanged.
-module(rmqcluster_queue_types).
-behaviour(rabbit_channel_interceptor).
-export([install/0, has_room/0]).
-export([description/0, applies_to/0, init/1, intercept/3]).

-rabbit_boot_step({rmqcluster_queue_types, [{description, "choose the types of queues that name none"},
    {mfa, {rmqcluster_queue_types, install, []}}, {requires, [core_initialized, rabbit_policy]},
    {enables, recovery}]}).

-record('queue.declare', {ticket, queue, passive, durable, exclusive, auto_delete, nowait, arguments}).
-record('queue.delete', {ticket, queue, if_unused, if_empty, nowait}).
-record('queue.purge', {ticket, queue, nowait}).
-record('basic.get', {ticket, queue, no_ack}).

%% The boot step. It runs again whenever the application `rabbit` is started, which empties the registry.
install() ->
    try
        %% Check first: a module that the registry rejects would crash it, and the broker with it.
        true = lists:member({added_to_rabbit_registry, 2}, rabbit_channel_interceptor:module_info(exports)),
        ok = rabbit_registry:register(channel_interceptor, <<"rmqcluster_queue_types">>, rmqcluster_queue_types),
        rmqcluster_priorities:is_supported() andalso install_adaptations(),
        ok
    catch _:Reason ->
        logger:error("rmqcluster cannot choose the types of queues: ~0tP", [Reason, 14])
    end.

install_adaptations() ->
    true = lists:member({added_to_rabbit_registry, 2}, rabbit_queue_decorator:module_info(exports)),
    ok = rabbit_registry:register(queue_decorator, <<"rmqcluster_decorator">>, rmqcluster_decorator),
    ok = rabbit_registry:register(runtime_parameter, <<"policy">>, rmqcluster_policy_changes),
    Ranking = [{rmqcluster_priorities, #{}}],
    ok = rabbit_msg_interceptor:remove(Ranking),
    ok = rabbit_msg_interceptor:add(Ranking),
    %% With RabbitMQ's default of 32, a queue would send its dead letters several times slower than without confirms.
    application:get_env(rabbit, dead_letter_worker_consumer_prefetch) =:= {ok, 32}
        andalso application:set_env(rabbit, dead_letter_worker_consumer_prefetch, 256),
    rmqcluster_sweeper:start(),
    rmqcluster_workers:install().

%% Rolling update from 0.19.0: its members ask this before they create a queue.
has_room() -> rmqcluster_new_queues:has_room(lasting).

description() -> [{description, <<"Chooses the type of a queue whose declaration names none">>}].

%% RabbitMQ passes every method to every interceptor. It uses this list only to refuse all channels if two interceptors
%% name the same method, and the sharding plugin's names `queue.declare` and `basic.consume`.
applies_to() -> [].

init(Channel) -> {catch rabbit_channel:get_vhost(Channel), catch rabbit_channel:get_user(Channel)}.

intercept(Method, Content, Client) ->
    case element(1, Method) of
        'basic.publish' -> rmqcluster_transactions:published(), rmqcluster_own_messages:published(), {Method, Content};
        'tx.commit' -> rmqcluster_transactions:committed(), {Method, Content};
        Name when Name =:= 'queue.declare'; Name =:= 'queue.delete'; Name =:= 'queue.purge'; Name =:= 'tx.select';
                  Name =:= 'basic.qos'; Name =:= 'basic.consume'; Name =:= 'basic.cancel'; Name =:= 'basic.get' ->
            {checked(Method, Client), Content};
        _ -> {Method, Content}
    end.

%% Returns the method that the channel is to handle, or closes the channel.
checked(Method, {VHost, User}) ->
    %% Asking for the default fails while the vhost is being deleted.
    IsOurs = (catch rmqcluster_untyped:is_default(VHost) orelse meets_additions(Method, VHost)) =:= true,
    case IsOurs andalso adapted(Method, VHost, User) of
        false -> Method;
        {refused, Error} -> rabbit_misc:protocol_error(Error);
        Adapted -> Adapted
    end.

%% Tells whether the method would notice the arguments that a converted queue has been given, in a vhost with another
%% default. RabbitMQ does not compare them when a client declares such a queue as a classic one.
meets_additions(#'queue.declare'{arguments = Arguments} = Method, VHost) ->
    type(<<"quorum">>) -- Arguments =:= [] andalso has_additions(resource(Method, VHost));
meets_additions(#'queue.delete'{queue = Name}, VHost) -> has_additions(rabbit_misc:r(VHost, queue, Name));
meets_additions(#'queue.purge'{queue = Name}, VHost) -> has_additions(rabbit_misc:r(VHost, queue, Name));
meets_additions(_, _) -> false.

has_additions(Resource) -> added_to(rmqcluster_creation:untyped(Resource)) =/= [].

adapted(Method, VHost, User) ->
    try
        case element(1, Method) of
            'queue.declare' -> declared(Method, VHost, User);
            'queue.delete' -> rmqcluster_deletion:checked(Method, VHost, User);
            'queue.purge' -> rmqcluster_deletion:checked(Method, VHost, User);
            'basic.consume' -> rmqcluster_exclusive:admitted(rmqcluster_prefetch:adapted(Method, VHost), VHost);
            'basic.get' -> rmqcluster_own_messages:await(rabbit_misc:r(VHost, queue, Method#'basic.get'.queue)), Method;
            'tx.select' -> rmqcluster_transactions:selected(), Method;
            _ -> rmqcluster_prefetch:adapted(Method, VHost)
        end
    catch _:Reason ->
        logger:warning("rmqcluster leaves a client's ~ts as it is: ~0tP", [element(1, Method), Reason, 14]),
        Method
    end.

%% Adds a type to a declaration, unless it names one or is to get the default. RabbitMQ itself makes a transient,
%% exclusive or auto-delete queue classic.
declared(#'queue.declare'{passive = true} = Method, VHost, _) ->
    postpone_expiry(rmqcluster_creation:started(resource(Method, VHost))),
    rmqcluster_own_messages:await(resource(Method, VHost)),
    Method;
declared(#'queue.declare'{durable = true, exclusive = false, auto_delete = false} = Method, VHost, User) ->
    {Resource, Arguments} = {resource(Method, VHost), Method#'queue.declare'.arguments},
    case rabbit_misc:table_lookup(Arguments, <<"x-queue-type">>) of
        undefined when element(4, Resource) =:= <<>> -> with(type(<<"classic">>), Method);  % The server names no other.
        undefined -> without_type(Method, Resource, User);
        {_, <<"quorum">>} -> with(added_to(rmqcluster_creation:existing(Resource)), Method);
        _ -> Method
    end;
declared(Method, VHost, _) ->
    %% RabbitMQ would call this declaration classic, and then not check that an existing quorum queue is of its kind.
    case rmqcluster_creation:untyped(resource(Method, VHost)) of
        none -> Method;
        _ -> with(type(<<"quorum">>), Method)
    end.

resource(#'queue.declare'{queue = Name}, VHost) ->
    rabbit_misc:r(VHost, queue, binary:replace(Name, [<<"\n">>, <<"\r">>], <<>>, [global])).

%% Adds those of these arguments that the declaration lacks.
with(Additions, #'queue.declare'{arguments = Arguments} = Method) ->
    Lacking = [Field || {Key, _, _} = Field <- Additions, not lists:keymember(Key, 1, Arguments)],
    Method#'queue.declare'{arguments = lists:keysort(1, Lacking ++ Arguments)}.

type(Type) -> [{<<"x-queue-type">>, longstr, Type}].

added_to(none) -> [];
added_to(Queue) -> rmqcluster_untyped:added(Queue).

without_type(#'queue.declare'{arguments = Arguments} = Method, Resource, User) ->
    Queue = rmqcluster_creation:existing(Resource),
    case Queue =/= none andalso amqqueue:get_type(Queue) of
        false -> with(rmqcluster_new_queues:arguments(Resource, Arguments), Method#'queue.declare'{arguments = []});
        rabbit_classic_queue -> with(type(<<"classic">>), Method);
        rabbit_stream_queue -> with(type(<<"stream">>), Method);
        _ ->
            postpone_expiry(Queue),
            case rmqcluster_untyped:is_marked(Queue) of
                true -> repeated(Method, Queue, User);
                false -> with(added_to(Queue), Method)
            end
    end.

%% Gives the declaration all of our arguments. If the queue is being deleted, it then creates one of the same kind.
repeated(#'queue.declare'{arguments = Arguments} = Method, Queue, User) ->
    case mismatch(Queue, Arguments, User) of
        false ->
            Own = amqqueue:get_arguments(Queue) -- rmqcluster_untyped:without_own(Queue),
            with(Own, Method#'queue.declare'{arguments = lists:keydelete(<<"x-max-priority">>, 1, Arguments)});
        Error -> {refused, Error}
    end.

%% Returns the error for a declaration that differs in what RabbitMQ cannot compare, or `false`. RabbitMQ is to refuse
%% an account that may not declare the queue, before that learns anything about it.
mismatch(Queue, Arguments, User) ->
    {Resource, Declared} = {amqqueue:get_name(Queue), rmqcluster_priorities:as_declared(Queue)},
    try rabbit_misc:assert_args_equivalence(Declared, Arguments, Resource, [<<"x-max-priority">>]) of
        ok -> false
    catch exit:Error when element(1, Error) =:= amqp_error ->
        (catch rabbit_access_control:check_resource_access(User, Resource, configure, #{})) =:= ok andalso Error
    end.

%% It waits until the declaration has counted the consumers, because postponing may add one for a moment.
postpone_expiry(Queue) ->
    Queue =/= none andalso rmqcluster_expiry:expires(Queue)
        andalso rmqcluster_channel:afterwards(fun() -> rmqcluster_expiry:postpone(Queue) end).
