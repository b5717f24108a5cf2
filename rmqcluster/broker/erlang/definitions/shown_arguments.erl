%% A binding's arguments as a file would have them. No file can have a decimal, so none equals one.
fun(Table) ->
    maps:merge(rabbit_misc:amqp_table(Table), maps:from_list(
        [{Name, null} || {Name, void, _} <- Table]
        ++ [{Name, #{decimal => [Digits, Scale]}} || {Name, decimal, {Scale, Digits}} <- Table]))
end.
