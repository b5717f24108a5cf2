%% Gives the untyped queues (shared/rmqcluster_untyped.erl) the settings of the policies that quorum queues ignore or
%% misread. Derived policies carry them, and name their queues. Several members may do this at once.
-module(rmqcluster_corrections).
-export([renew/1]).

answer_ms() -> 1000.

%% Brings the derived policies of one vhost up to date, or logs why it cannot.
renew(VHost) ->
    try
        {Ours, Others} = lists:partition(fun rmqcluster_untyped:is_derived/1, rabbit_policy:list(VHost)),
        Corrections = [{Correction, element(4, amqqueue:get_name(Queue))}
            || lists:any(fun rmqcluster_untyped:may_differ/1, Others), Queue <- untyped_queues(VHost),
               {_, _} = Correction <- [rmqcluster_untyped:correction(Queue, Others)]],
        Steps = rmqcluster_derived:steps(rmqcluster_derived:as_maps(Ours), policies(Corrections)),
        [rmqcluster_derived:take(policy, VHost, Step) || Step <- Steps]
    catch Class:Reason ->
        rabbit_vhost:exists(VHost) andalso logger:warning(
            "rmqcluster: queues in vhost '~ts' may still ignore a policy: ~0tP", [VHost, {Class, Reason}, 20])
    end.

untyped_queues(VHost) ->
    _ = (catch rmqcluster_metadata:catch_up(answer_ms())),  % A queue may just have been created through another member.
    lists:filter(fun rmqcluster_untyped:is_marked/1, rmqcluster_queue_records:up(VHost)).

%% Returns the policies for these corrections, which are {{Priority, Definition}, QueueName}. A policy is named after
%% its content, so that a queue gets its next one before it loses the last.
policies(Corrections) ->
    [#{name => name({Priority, lists:sort(maps:to_list(Definition)), Share}), pattern => rmqcluster_derived:only(Share),
       priority => Priority, scope => <<"quorum_queues">>, definition => Definition}
     || {Priority, Definition} = Correction <- proplists:get_keys(Corrections),
        Share <- rmqcluster_derived:shares(lists:sort(proplists:get_all_values(Correction, Corrections)))].

name(Content) ->
    Digest = string:lowercase(binary:encode_hex(binary:part(erlang:md5(term_to_binary(Content)), 0, 5))),
    iolist_to_binary([rmqcluster_untyped:derived_prefix(), ".", Digest]).
