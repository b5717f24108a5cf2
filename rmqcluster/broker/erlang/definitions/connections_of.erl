%% Returns the open connections of these accounts on all running members, each as [Account, Name].
fun(Accounts) ->
    [[Account, element(5, Connection)]
        || Account <- Accounts, Connection <- rabbit_connection_tracking:list_of_user(Account)]
end.
