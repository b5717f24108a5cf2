%% Utilities for the other modules of a conversion: calls on all members, locks, parallel work and waiting.
-module(rmqcluster_tools).
-export([install/1, everywhere/2, exclusively/1, has_majority/0, in_parallel/2, await/3, aside/1, now_ms/0, user/0]).
-export([catch_up/0, find/2]).

%% Loads the conversion's modules on those of Nodes that lack them.
install(Nodes) ->
    [throw({failed, "~ts does not load the code for a conversion", [Node]})
        || Node <- rmqcluster_code:copy(rmqcluster_conversion, Nodes)].

%% Calls a function of rmqcluster_fence on every connected member, and returns the results.
everywhere(Function, Arguments) ->
    in_parallel(fun(Node) -> erpc:call(Node, rmqcluster_fence, Function, Arguments, 20000) end, [node() | nodes()]).

%% Waits until this member knows what the others have just written to the metadata.
catch_up() -> rmqcluster_metadata:catch_up(10000).

%% Returns the outermost records of this name in a process's state. Their positions differ between releases.
find(Name, Record) when element(1, Record) =:= Name -> [Record];
find(Name, Tuple) when is_tuple(Tuple) -> find(Name, tuple_to_list(Tuple));
find(Name, [Head | Tail]) -> find(Name, Head) ++ find(Name, Tail);
find(_, _) -> [].

%% Runs Fun under the cluster-wide lock for replacing and repairing queues.
exclusively(Fun) -> global:trans({rmqcluster_swap, self()}, Fun).

%% Tells whether this member is connected to a majority of the members.
has_majority() -> 2 * (1 + length(nodes())) > length(rabbit_nodes:list_members()).

%% Maps Fun over Items, in batches of twenty that each run in parallel. If calls fail, the first failure is raised once
%% their batch has ended, and the later batches are not run.
in_parallel(Fun, Items) when length(Items) > 20 ->
    {First, Rest} = lists:split(20, Items),
    Results = in_parallel(Fun, First),
    Results ++ in_parallel(Fun, Rest);
in_parallel(Fun, Items) ->
    Run = fun(Item) -> exit(try {ok, Fun(Item)} catch Class:Reason -> {raised, Class, Reason} end) end,
    Monitors = [element(2, spawn_monitor(fun() -> Run(Item) end)) || Item <- Items],
    Outcomes = [receive {'DOWN', Monitor, _, _, Outcome} -> Outcome end || Monitor <- Monitors],
    [case Outcome of {ok, Result} -> Result; {raised, Class, Reason} -> erlang:raise(Class, Reason, []) end
        || Outcome <- Outcomes].

%% Polls Fun until it returns something other than false, and returns that.
%% After 10 s it throws `failed`, with the message that Format and Values describe.
await(Fun, Format, Values) -> await(Fun, Format, Values, now_ms() + 10000).
await(Fun, Format, Values, Until) ->
    case Fun() of
        false ->
            now_ms() > Until andalso throw({failed, Format, Values}),
            timer:sleep(10),
            await(Fun, Format, Values, Until);
        Result -> Result
    end.

%% Runs Fun in a new, unlinked process, and ignores its failure.
aside(Fun) -> spawn(fun() -> catch Fun() end).
now_ms() -> erlang:monotonic_time(millisecond).

%% Returns the name under which RabbitMQ logs our changes.
user() -> <<"rmqcluster">>.
