%% Lets the backup service wait for a command's request for a point, which is a token in a global parameter.
-module(rmqcluster_point_request).
-export([await/3]).

poll_ms() -> 200.

%% Returns the token in the parameter Name as soon as it differs from Known, or else after Ms.
await(Name, Known, Ms) ->
    case token(rmqcluster_parameters:value(Name)) of
        Known when Ms > 0 -> timer:sleep(min(Ms, poll_ms())), await(Name, Known, Ms - poll_ms());
        Token -> Token
    end.

%% Any policymaker may write the parameter, and the service repeats the token in its record.
token(Value) when is_binary(Value) ->
    case re:run(Value, "\\A[0-9a-f]{32}\\z") of {match, _} -> Value; nomatch -> <<>> end;
token(_) -> <<>>.
