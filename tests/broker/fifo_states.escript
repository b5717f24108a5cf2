%% Builds a quorum queue's state with each of RabbitMQ's state machines from version 7 on, and prints a line
%% "VERSION CASE: RESULT" for what rmqcluster_fifo reads in it. Arguments: that module's source, and RabbitMQ's plugins.
-module(fifo_states).
-mode(compile).
-export([main/1]).

main([Source, Plugins]) ->
    code:add_pathsz(filelib:wildcard(Plugins ++ "/*/ebin")),
    {ok, Module, Code} = compile:file(Source, [binary]),
    {module, _} = code:load_binary(Module, "", Code),
    [read(Version) || Version <- lists:seq(7, max(6, rabbit_fifo:version()))].

read(Version) ->
    Machine = rabbit_fifo:which_module(Version),
    Later = mc:set_annotation(dt, 5000, message()),
    Commands = [{enqueue, undefined, undefined, Message} || Message <- [message(), message(), message(), Later]]
        ++ [{checkout, {<<"tag">>, self()}, {auto, {simple_prefetch, 1}}, #{}}],
    Apply = fun({Index, Command}, Before) ->
        Meta = #{index => Index, term => 1, system_time => 1000, machine_version => Version, reply_mode => noreply},
        element(1, Machine:apply(Meta, Command, Before))
    end,
    Empty = Machine:init(#{name => queue, queue_resource => rabbit_misc:r(<<"/">>, queue, <<"queue">>)}),
    State = lists:foldl(Apply, Empty, lists:enumerate(Commands)),
    Cases = [
        {held, fun() -> [indexes(maps:values(Held)) || {_, _, Held} <- rmqcluster_fifo:consumers(State)] end},
        {next, fun() -> indexes(rmqcluster_fifo:next(2, State)) end},
        {dead, fun() -> rmqcluster_fifo:dead_letters(State) end},
        {total, fun() -> map_get(num_messages, rmqcluster_fifo:overview(State)) end},
        {all, fun() -> all(State) end},
        {longer, fun() -> all(erlang:append_element(State, unknown)) end}],
    [io:format("~b ~s: ~w~n", [Version, Name, try Case() catch error:_ -> fails end]) || {Name, Case} <- Cases].

all(State) ->
    #{lanes := Lanes, irregular := Irregular} = rmqcluster_fifo:messages(State),
    lists:sort(indexes(lists:append(Irregular ++ [Back ++ Front || {_, Back, Front} <- Lanes]))).

indexes(Messages) -> lists:map(fun rmqcluster_fifo:index/1, Messages).

message() ->
    Data = <<0, 16#53, 16#75, 16#a0, 1, "x">>,  % the only section of a message in AMQP 1.0
    mc:prepare(store, mc:init(mc_amqp, Data, #{x => <<>>, rk => [<<"queue">>]})).
