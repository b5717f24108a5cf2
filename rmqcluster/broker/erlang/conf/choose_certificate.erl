%% Returns the `sni_fun` of a TLS listener, which serves this certificate to clients that ask for a name matching
%% Pattern. Other clients get the listener's default certificate.
%% It leaves `cacertfile` as it is, so client certificates are still verified only against the cluster's CA.
fun(Pattern, CertFile, KeyFile) ->
    fun(Name) ->
        case re:run(Name, Pattern, [{capture, none}]) of
            match -> [{certfile, CertFile}, {keyfile, KeyFile}];
            nomatch -> undefined
        end
    end
end.
