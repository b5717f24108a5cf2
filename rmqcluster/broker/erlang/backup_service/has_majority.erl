%% Tells whether this broker runs, and is connected to a majority of the members.
fun() ->
    Members = try rabbit_nodes:list_members() catch error:undef -> rabbit_nodes:all() end,
    is_pid(whereis(rabbit)) andalso 2 * length(Members -- [node() | nodes()]) < length(Members)
end.
