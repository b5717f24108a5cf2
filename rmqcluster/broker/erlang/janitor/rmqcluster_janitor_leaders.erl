%% A job of the janitor: reminds this broker's channels of the quorum queues that one member leads.
%%
%% A channel takes the sender of a queue's latest reply for its leader. So a late reply of a former leader makes it send
%% its acknowledgements and messages there, where they may be lost. With fewer than 32 of them outstanding, it never
%% sends them again, and its client waits for ever.
%%
%% The reminder is the event with which a follower redirects a channel. One that knows the leader ignores it. Any other
%% sends its outstanding commands again, and the queue discards those that it already has.
-module(rmqcluster_janitor_leaders).
-export([watch/1]).

round_ms() -> 4000.
answer_ms() -> 1000.

%% Runs rounds for the queues that Node leads. Returns when there is no link to it.
watch(Node) -> watch(Node, #{}).

watch(Node, Schedule) ->
    timer:sleep(round_ms()),
    is_linked(Node) andalso watch(Node, rmqcluster_janitor:attempt(fun() -> run_round(Node, Schedule) end, Schedule)).

%% Sends the reminders that are due, and returns the new schedule. For each queue, that has the number of rounds for
%% which Node has led it, and the round of its next reminder.
run_round(Node, Schedule) ->
    maps:from_list([{Queue, advance(Queue, maps:get(Queue, Schedule, {1, 1}))} || Queue <- led_by(Node)]).

%% Takes one queue through a round. The pause doubles after each reminder, since a late reply becomes ever less likely.
advance(Queue, {Round, DueRound}) ->
    case Round >= DueRound andalso remind(Queue) of
        true -> {Round + 1, 2 * Round};
        false -> {Round + 1, DueRound}
    end.

%% Returns the quorum queues that Node leads according to the metadata, each as {Name, Leader}.
led_by(Node) ->
    Pattern = amqqueue:set_pid(amqqueue:pattern_match_on_name('$1'), {'$2', Node}),
    [{Name, {Group, Node}} || [Name, Group] <- ets:match(rabbit_khepri_queue, Pattern)].

%% Reminds the queue's channels on this broker, provided that the leader confirms its role. Returns false if the next
%% round should try again. Other brokers' channels are left out, because a reminder across a link could itself be late.
remind({Name, {_, Node} = Leader}) ->
    case is_linked(Node) andalso (catch channels(Leader)) of
        {ok, {_, Channels}, Leader} ->
            Redirection = {queue_event, Name, {Leader, {rejected, {not_leader, Leader, undefined}}}},
            [gen_server:cast(Channel, Redirection) || Channel <- Channels, node(Channel) =:= node()],
            true;
        {error, _} ->  % such as a replica that is down, which tells the channels itself if it leads again
            true;
        _ ->
            false
    end.

%% Asks the leader for the processes that use its queue. Until all of its members are upgraded, a queue keeps a state on
%% which the newer `rabbit_fifo` fails. Only the leader's own RabbitMQ knows which module reads that state.
channels({_, Node} = Leader) ->
    case ra:local_query(Leader, fun rabbit_fifo:query_processes/1, answer_ms()) of
        {error, function_clause} ->
            erpc:call(Node, rabbit_fifo_client, local_query, [Leader, query_processes, answer_ms()], 2 * answer_ms());
        Answer -> Answer
    end.

is_linked(Node) -> lists:member(Node, [node() | nodes()]).
