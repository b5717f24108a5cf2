%% Keeps on this broker what a repair has to know later, whichever member then holds the lease: which repairs were
%% tried, so that they can be limited, and which replicas crashed when they were started.
-module(rmqcluster_repair_notes).
-export([count_try/3, tries/0, note_crash/2, has_crashed/2, forget_crash/2]).

crash_counts_seconds() -> 3600.

%% Records that a repair of the parts with these labels is being tried, and keeps that for Seconds.
count_try(Kind, Labels, Seconds) ->
    Now = now_seconds(),
    application:set_env(rmqcluster, repair_tries, [{Kind, Label, Now, Now + Seconds} || Label <- Labels] ++ kept(Now)).

%% Returns [Kind, Label, AgeSeconds] for each try that is still kept.
tries() ->
    Now = now_seconds(),
    [[Kind, Label, Now - At] || {Kind, Label, At, _} <- kept(Now)].

kept(Now) -> [Try || {_, _, _, Until} = Try <- application:get_env(rmqcluster, repair_tries, []), Until > Now].

note_crash(RaName, UId) -> persistent_term:put(crash_key(RaName, UId), now_seconds() + crash_counts_seconds()).

has_crashed(RaName, UId) ->
    Now = now_seconds(),
    persistent_term:get(crash_key(RaName, UId), Now) > Now.

forget_crash(RaName, UId) -> persistent_term:erase(crash_key(RaName, UId)).

crash_key(RaName, UId) -> {'rmqcluster_crashed_until', RaName, UId}.

now_seconds() -> erlang:monotonic_time(second).
