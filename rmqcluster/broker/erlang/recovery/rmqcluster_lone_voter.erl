%% Makes a Ra server the only member of its group, without the consent of the majority.
-module(rmqcluster_lone_voter).
-export([shrink/1]).

tries() -> 50.
pause_ms() -> 100.

%% Returns `ok`, or why that failed.
shrink(Server) ->
    _ = code:ensure_loaded(ra_server_proc),
    case ra_server_proc:local_state_query(Server, members, 5000) of
        {ok, [Server], _} -> ok;
        {ok, Members, _} ->
            case erlang:function_exported(ra_server_proc, force_shrink_members_to_current_member, 1) of
                true -> ra_server_proc:force_shrink_members_to_current_member(Server);
                false -> shrink_by_hand(Server, hd(lists:delete(Server, Members)))
            end;
        Error -> Error
    end.

%% This is for a Ra that has no function for it. The server is told that it is alone, and elects itself. That change is
%% only in memory. So one other member is put back and removed in the normal way, which writes the new membership to
%% the log.
shrink_by_hand(Server, Other) ->
    change_members(Server, fun(Members) -> maps:with([Server], Members) end),
    _ = (catch ra:trigger_election(Server)),
    case retry(fun() -> {error, not_member} = ra:remove_member(Server, Other) end, tries()) of
        ok ->
            change_members(Server, fun(Members) -> Members#{Other => maps:get(Server, Members)} end),
            retry(fun() -> remove_last_other(Server, Other) end, tries());
        Error -> Error
    end.

remove_last_other(Server, Other) ->
    {ok, _, _} = ra:remove_member(Server, Other),
    {ok, [Server], Server} = ra:members(Server, 1000).

%% Applies a function to the map of members in a Ra server's memory.
change_members(Server, Change) ->
    sys:replace_state(Server, fun({StateName, Data}) ->
        {StateName, list_to_tuple([with_members(Change, Field) || Field <- tuple_to_list(Data)])}
    end).

with_members(Change, #{cluster := Members, cfg := _} = State) -> State#{cluster := Change(Members)};
with_members(_, OtherField) -> OtherField.

%% Repeats Try until it does not fail.
retry(_, 0) -> {error, timeout};
retry(Try, TriesLeft) ->
    try Try() of
        _ -> ok
    catch _:_ ->
        timer:sleep(pause_ms()),
        retry(Try, TriesLeft - 1)
    end.
