%% Swaps the record that says which backup service works. It is the text in a global parameter.
-module(rmqcluster_service_record).
-export([has_majority/0, swap/4]).

catching_up_ms() -> 5000.
lock_retries() -> 5.

%% Tells whether this broker runs, and is connected to a majority of the members.
has_majority() ->
    Members = rmqcluster_metadata:members(),
    is_pid(whereis(rabbit)) andalso 2 * length(Members -- [node() | nodes()]) < length(Members).

%% Replaces the text in the global parameter Name with New, if it is Expected or contains Own. Returns what the
%% parameter holds afterwards, which is empty if it is missing or no text.
swap(Name, Expected, Own, New) ->
    Lock = {binary_to_atom(Name), self()},
    Swap = fun() -> swap_locked(Name, Expected, Own, New) end,
    <<_/binary>> = global:trans(Lock, Swap, [node() | nodes()], lock_retries()).

swap_locked(Name, Expected, Own, New) ->
    _ = (catch rmqcluster_metadata:catch_up(catching_up_ms())),
    Current = case rmqcluster_parameters:value(Name) of
        Text when is_binary(Text) -> Text;
        _ -> <<>>
    end,
    case Current =:= Expected orelse binary:match(Current, Own) =/= nomatch of
        true -> rmqcluster_parameters:set_quietly(Name, New), New;
        false -> Current
    end.
