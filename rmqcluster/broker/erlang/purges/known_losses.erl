%% Returns a list of losses for each connected broker whose detector answers, this one included.
fun() -> [Losses || {ok, Losses} <- erpc:multicall([node() | nodes()], rmqcluster_purges, since, [0], 2000)] end.
