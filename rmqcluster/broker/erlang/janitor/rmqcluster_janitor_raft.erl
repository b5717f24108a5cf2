%% Ends a broker whose Raft systems have all given up, as they do when one cannot create its next write-ahead log.
%%
%% RabbitMQ would run on without its metadata store, refuse every login, and never start them again.
%% RabbitMQ 4.2.5 also takes its virtual hosts for deleted within five seconds, and deletes their classic queues' files.
-module(rmqcluster_janitor_raft).
-export([watch/0]).

watch() ->
    Monitor = monitor(process, ra_systems_sup),
    receive
        {'DOWN', Monitor, _, _, noproc} -> ok;
        {'DOWN', Monitor, _, _, _} -> rabbit_boot_state:get() =:= ready andalso halt_broker()
    end.

%% An orderly stop would leave time for that deletion.
halt_broker() ->
    _ = (catch io:put_chars(standard_error, "rmqcluster ends this broker, because its Raft systems have crashed\n")),
    erlang:halt(1).
