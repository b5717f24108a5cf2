%% Returns this node's free disk space and the limits of its alarms, under the names that the management API gives them.
fun() ->
    #{mem_limit => vm_memory_monitor:get_memory_limit(),
      disk_free => rabbit_disk_monitor:get_disk_free(),
      disk_free_limit => rabbit_disk_monitor:get_disk_free_limit()}
end.
