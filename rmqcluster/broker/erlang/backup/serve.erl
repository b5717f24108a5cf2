%% Loads the modules of this directory into the broker, and serves the command behind Relay (see relay.erl).
%% Sources has the text of all modules, and CompileOn is the fun in compile_module.erl. A broker compiles them only if
%% it has not loaded the same sources already. Code that is still in use is never purged: a queue may be running it.
fun(CompileOn, Sources, Relay) ->
    group_leader(whereis(init), self()),
    Load = fun(Source) ->
        {Name, Code} = CompileOn(node(), Source, infinity),
        code:soft_purge(Name) orelse exit(another_release_is_saving_or_restoring_messages),
        {module, _} = code:load_binary(Name, "", Code) end,
    global:trans({rmqcluster_backup_code, self()}, fun() -> case persistent_term:get(rmqcluster_backup_code, none) of
        Sources -> ok;
        _ -> lists:foreach(Load, Sources), persistent_term:put(rmqcluster_backup_code, Sources) end end, [node()]),
    rmqcluster_backup:serve(Relay)
end.
