%% Compiles and loads rmqcluster_deliveries.erl if this broker lacks it, and keeps it running. CompileOn is
%% compile_module.erl. Sources is a function that returns the modules' texts, so that they are decoded only if needed.
fun(CompileOn, Sources, Prefix) ->
    {ok, Version} = application:get_key(rabbit, vsn),
    HasDefaultLimit = element(1, string:to_integer(Version)) >= 4,
    HasDefaultLimit andalso begin
        erlang:module_loaded(rmqcluster_deliveries) orelse code:atomic_load(
            [{Name, "", Code} || Source <- Sources(), {Name, Code} <- [CompileOn(node(), Source, 20000)]]),
        ok =:= rmqcluster_deliveries:renew(Prefix)
    end
end.
