%% Has a quorum queue order its messages as a classic queue would, from RabbitMQ 4.3 on. A classic queue counts a
%% missing priority as 0, one above its `x-max-priority` as that, and without the argument ignores them all. A quorum
%% queue refuses the argument, always has 32 priorities, and counts a missing one as 4.
%%
%% So the queue keeps its maximum under another name, and a message's priority is replaced by its *rank* for as long as
%% the broker has it. Ranks begin at 4, so that a message without a priority needs none, and costs nothing. A message
%% has one rank in all its queues, which is chosen for those that use priorities.
-module(rmqcluster_priorities).
-export([is_supported/0, fits/1, renamed/1, as_declared/1, intercept/4, ranked/2, as_published/1]).

argument() -> <<"x-rmqcluster-max-priority">>.  % as in broker/definitions/own_arguments.py
lowest_rank() -> 4.
highest_rank() -> 31.

is_supported() -> rabbit_fifo:version() >= 8.

%% Tells whether this argument is an `x-max-priority` for which a quorum queue has enough ranks.
fits({Key, Type, Maximum}) ->
    Integers = [long, short, signedint, byte, unsignedbyte, unsignedshort, unsignedint],
    Key =:= <<"x-max-priority">> andalso lists:member(Type, Integers)
        andalso 0 =< Maximum andalso lowest_rank() + Maximum =< highest_rank().

%% Returns the arguments with `x-max-priority` under our name.
renamed(Arguments) ->
    [case Key of <<"x-max-priority">> -> {argument(), Type, Value}; _ -> Field end
        || {Key, Type, Value} = Field <- Arguments].

%% Returns the queue's `x-max-priority` as its creator has declared it, in a list of one argument or none.
as_declared(Queue) ->
    [{<<"x-max-priority">>, Type, Value} || {Key, Type, Value} <- amqqueue:get_arguments(Queue), Key =:= argument()].

%% The callback of a message interceptor.
intercept(Message, _, outgoing, _) ->
    as_published(Message);
intercept(Message, #{vhost := VHost}, incoming, _) ->
    try
        case mc:priority(Message) of
            undefined -> Message;
            _ -> ranked(Message, rmqcluster_destinations:of_exchange(VHost, mc:exchange(Message), Message))
        end
    catch _:Reason ->
        logger:warning("rmqcluster leaves a message's priority as it is: ~0tP", [Reason, 14]),
        Message
    end.

%% Returns the message with its rank for these queues.
ranked(Stored, Queues) ->
    Message = as_published(Stored),
    Priority = mc:priority(Message),
    case is_integer(Priority) andalso is_supported() andalso maximum(Queues, Message) of
        false -> Message;
        Maximum ->
            Rank = min(lowest_rank() + min(Priority, Maximum), highest_rank()),
            mc:set_annotation(p, Rank, mc:set_annotation('rmqcluster_priority', Priority, Message))
    end.

as_published(Message) ->
    case mc:take_annotation('rmqcluster_priority', Message) of
        {undefined, _} -> Message;
        {Priority, Rest} -> mc:set_annotation(p, Priority, Rest)
    end.

%% Returns the highest priority that counts, or `false` if the message is to keep its own.
maximum(Queues, Message) ->
    Uses = lists:usort(lists:map(fun use/1, Queues ++ rmqcluster_destinations:of_dead_letters(Queues, Message))),
    case lists:partition(fun is_integer/1, Uses -- [none]) of
        {[_ | _] = Maxima, []} -> lists:max(Maxima);
        {[_ | _] = Maxima, [quorum]} when Maxima =/= [0] -> lists:max(Maxima);
        _ -> false  % A rank would help no queue, or disturb a classic one.
    end.

%% Returns the maximum of a queue that takes ranks, the type of one that orders by priorities, or `none`.
use(Queue) ->
    case {amqqueue:get_type(Queue), as_declared(Queue)} of
        {rabbit_quorum_queue, [{_, _, Maximum}]} -> max(1, Maximum);
        {rabbit_quorum_queue, []} -> case rmqcluster_untyped:is_marked(Queue) of true -> 0; false -> quorum end;
        _ ->
            HasMaximum = lists:keymember(<<"x-max-priority">>, 1, amqqueue:get_arguments(Queue)),
            case HasMaximum of true -> classic; false -> none end
    end.
