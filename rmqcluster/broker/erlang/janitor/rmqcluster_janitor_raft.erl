%% A job of the janitor: ends a broker whose Raft systems have all given up, as they do when one of them cannot create
%% its next write-ahead log.
%%
%% RabbitMQ would run on without its metadata store, refuse every login, and never start them again. Within five
%% seconds, RabbitMQ 4.2.5 also concludes that its virtual hosts were deleted, and deletes their classic queues' files.
-module(rmqcluster_janitor_raft).
-export([watch/0]).

%% Waits until the supervisor of Ra's systems exits, and halts the broker unless it is booting or stopping anyway.
watch() ->
    Monitor = monitor(process, ra_systems_sup),
    receive
        {'DOWN', Monitor, _, _, noproc} -> ok;
        {'DOWN', Monitor, _, _, _} -> rabbit_boot_state:get() =:= ready andalso halt_broker()
    end.

%% Halts the VM at once. An orderly stop would leave RabbitMQ the time to delete those files.
halt_broker() ->
    _ = (catch io:put_chars(standard_error, "rmqcluster ends this broker, because its Raft systems have crashed\n")),
    erlang:halt(1).
