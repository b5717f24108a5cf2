%% Returns this node's plugins: those that its `enabled_plugins` lists, and the applications that run.
fun() ->
    #{enabled_plugins => rabbit_plugins:read_enabled(rabbit_plugins:enabled_plugins_file()),
        applications => [#{name => Name} || {Name, _, _} <- rabbit_misc:which_applications()]}
end.
