%% Converts a binding's arguments from an AMQP table to the map that a definitions file would have.
%% A void becomes null. No file can express a decimal, so it becomes an object that no file's number can equal.
fun(Table) ->
    maps:merge(rabbit_misc:amqp_table(Table), maps:from_list(
        [{Name, null} || {Name, void, _} <- Table]
        ++ [{Name, #{decimal => [Digits, Scale]}} || {Name, decimal, {Scale, Digits}} <- Table]))
end.
