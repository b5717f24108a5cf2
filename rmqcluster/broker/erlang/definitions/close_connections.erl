%% Closes the connections that these accounts have now, on all running members, after DelayMs. Later ones stay open.
%% Each connection's own broker does it, so it happens even if this one stops. Without a delay, it waits up to 10 s.
fun(Accounts, Reason, DelayMs) ->
    Close = [rabbit_connection_tracking, close_connections],
    Requests = [begin
            Arguments = [[Connection], binary_to_list(Reason), 0],
            case DelayMs of
                0 -> erpc:send_request(element(3, Connection), erlang, apply, Close ++ [Arguments]);
                _ -> erpc:send_request(element(3, Connection), timer, apply_after, [DelayMs | Close] ++ [Arguments])
            end
        end || Account <- Accounts, Connection <- rabbit_connection_tracking:list_of_user(Account)],
    Deadline = erlang:monotonic_time(millisecond) + 10000,
    _ = [catch erpc:wait_response(Request, max(0, Deadline - erlang:monotonic_time(millisecond)))
        || Request <- Requests],
    length(Requests)
end.
