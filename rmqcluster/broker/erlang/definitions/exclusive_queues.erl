%% Returns the rows of the exclusive queues, which are all classic, with their arguments that bear on a limit.
%% A name that is not UTF-8 is left out, because JSON cannot hold it.
fun() ->
    Keys = [<<"x-max-length">>, <<"x-max-length-bytes">>, <<"x-expires">>, <<"x-overflow">>],
    Rows = [#{vhost => amqqueue:get_vhost(Q), name => element(4, amqqueue:get_name(Q)), type => classic,
            arguments => maps:from_list([{Key, Value} || {Key, _, Value} <- amqqueue:get_arguments(Q),
                lists:member(Key, Keys)])}
        || Q <- rabbit_amqqueue:list(), amqqueue:get_exclusive_owner(Q) =/= none],
    [Row || Row <- Rows, is_binary(catch iolist_to_binary(rabbit_json:encode(Row)))]
end.
