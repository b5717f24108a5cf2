%% Lets a channel find what it has just published in an untyped queue (shared/rmqcluster_untyped.erl), even without
%% confirms. In a quorum queue, messages wait in a line of low priority, which any other command or query overtakes.
%%
%% Once the channel has published, its process dictionary has the queues for which it has waited since.
-module(rmqcluster_own_messages).
-export([published/0, await/1, settled_leader/2]).

answer_ms() -> 15000.  % longer than an election

published() -> put(rmqcluster_own_messages, []).

%% Waits until the queue with this name has the channel's messages, or does not answer.
await(Resource) ->
    Awaited = get(rmqcluster_own_messages),
    Queue = is_list(Awaited) andalso not lists:member(Resource, Awaited) andalso rmqcluster_creation:untyped(Resource),
    is_tuple(Queue) andalso begin
        put(rmqcluster_own_messages, [Resource | Awaited]),
        catch settled_leader(Queue, answer_ms())
    end.

%% Returns the queue's leader, once it has applied all that this channel has sent it. Fails if the queue does not answer.
settled_leader(Queue, TimeoutMs) ->
    {ok, _, Leader} = ra:members(amqqueue:get_pid(Queue), TimeoutMs),
    ok = rmqcluster_ra:await_applied(Leader, TimeoutMs),
    Leader.
