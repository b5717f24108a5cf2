%% Turns `pause_minority` off if the metadata is in Khepri, and returns whether it is in Khepri.
%% Each channel caches the mode in its process dictionary, so that entry is erased. The message `timeout` then makes it
%% send the confirms that it has withheld. No channel is waited for: a busy one finds both messages in its mailbox
%% later.
fun() ->
    ForgetMode = fun(State) -> erase(pause_partition_guard), State end,
    rabbit_khepri:is_enabled() andalso begin
        ok = application:set_env(rabbit, cluster_partition_handling, ignore),
        _ = [{catch sys:replace_state(Channel, ForgetMode, 0), Channel ! timeout}
            || Channel <- rabbit_channel:list_local()],
        true
    end
end.
