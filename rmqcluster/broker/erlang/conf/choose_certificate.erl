%% Returns a listener's `sni_fun`, which serves this certificate for the names that match.
%% `cacertfile` stays, so client certificates are still verified by the cluster's CA alone.
fun(Pattern, CertFile, KeyFile) ->
    fun(Name) ->
        case re:run(Name, Pattern, [{capture, none}]) of
            match -> [{certfile, CertFile}, {keyfile, KeyFile}];
            nomatch -> undefined
        end
    end
end.
