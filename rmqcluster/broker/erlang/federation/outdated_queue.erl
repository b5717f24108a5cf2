%% Takes the state of a link's process. Returns a list with its upstream queue if that is not named after ClusterName,
%% and otherwise []. Fields are recognized by their contents, because their positions differ between releases.
fun(Server, ClusterName) ->
    %% The queue comes before the internal exchange, whose name begins alike.
    Names = [Name || State <- tuple_to_list(Server), element(1, State) =:= state,
        <<"federation: ", _/binary>> = Name <- tuple_to_list(State)],
    [Queue || Queue <- lists:sublist(Names, 1),
        binary:match(<<Queue/binary, ":">>, <<" -> ", ClusterName/binary, ":">>) =:= nomatch]
end.
