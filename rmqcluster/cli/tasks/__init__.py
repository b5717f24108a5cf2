"""The commands for tasks: the group `task`, and the services `scheduler` and `worker`."""
