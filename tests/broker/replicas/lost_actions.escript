%% Runs the expression in the first argument against stand-ins for a stream coordinator, and prints a line
%% "NAME RESULT" for each case. The stream `log` has one member, on this node.
-module(lost_actions).
-mode(compile).
-export([main/1]).

main([Expression]) ->
    stand_in(ra, ["members(_, _) -> {ok, [], leader}.", "member_overview(_, _) -> {ok, get(overview), leader}."]),
    stand_in(rabbit_amqqueue, ["list() -> [queue]."]),
    stand_in(amqqueue, ["get_type_state(_) -> #{name => \"id\"}.", "get_name(_) -> {resource, vhost, queue, log}."]),
    {ok, Tokens, _} = erl_scan:string(Expression ++ "."),
    {ok, Parsed} = erl_parse:parse_exprs(Tokens),
    {value, LostActions, _} = erl_eval:exprs(Parsed, []),
    Args = #{node => node()},
    Begun = #{self() => {"id", starting, Args}},
    Queued = fun(Running, Waiting) -> {aux_v2, Running, undefined, queue:from_list(Waiting), 64, undefined, undefined} end,
    Cases = [
        {lost, {starting, 7}, {aux, #{}, undefined}},
        {running, {starting, 7}, {aux, Begun, undefined}},
        {lost_after_4_3, {starting, 7}, Queued(#{}, [{starting, "other", Args, action}])},
        {running_after_4_3, {starting, 7}, Queued(Begun, [])},
        {queued, {starting, 7}, Queued(#{}, [{starting, "id", Args, action}])},
        {awaits_retry, {sleeping, 1800000000000}, Queued(#{}, [])},
        {another_record, {starting, 7}, {aux_v3, #{}, undefined, queue:new()}},
        {another_queue, {starting, 7}, Queued(#{}, [{"id", starting}])}],
    [io:format("~s ~s~n", [Name, outcome(LostActions, Current, Aux)]) || {Name, Current, Aux} <- Cases].

outcome(LostActions, Current, Aux) ->
    Streams = #{"id" => #{members => #{node() => #{current => Current}}}},
    put(overview, #{leader_id => leader, last_applied => 9, log => #{last_index => 9}, aux => Aux,
        machine => #{streams => Streams}}),
    try LostActions([atom_to_binary(node())]) of
        [] -> attended;
        [[vhost, log, _, _]] -> lost
    catch error:_ -> unknown
    end.

stand_in(Module, Functions) ->
    Parse = fun(Text) -> {ok, Tokens, _} = erl_scan:string(Text), {ok, Form} = erl_parse:parse_form(Tokens), Form end,
    {ok, _, Binary} = compile:forms([{attribute, 1, module, Module} | lists:map(Parse, Functions)], [export_all]),
    {module, _} = code:load_binary(Module, "", Binary).
