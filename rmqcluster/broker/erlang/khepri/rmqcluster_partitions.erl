%% Turns `pause_minority` off in a running broker whose metadata has moved to Khepri.
-module(rmqcluster_partitions).
-export([ignore/0]).

%% Does nothing with Mnesia. Returns whether the metadata is in Khepri.
%% Each channel caches the mode in its process dictionary, so that entry is erased. The message `timeout` then makes it
%% send the confirms that it has withheld. No channel is waited for: a busy one finds both messages in its mailbox
%% later.
ignore() ->
    rmqcluster_metadata:is_khepri() andalso begin
        ok = application:set_env(rabbit, cluster_partition_handling, ignore),
        _ = [{catch sys:replace_state(Channel, fun forget_mode/1, 0), Channel ! timeout}
            || Channel <- rabbit_channel:list_local()],
        true
    end.

forget_mode(State) ->
    erase(pause_partition_guard),
    State.
