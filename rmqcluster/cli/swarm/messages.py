"""Adds the older spellings `swarm backup`, `restore`, `messages`, `migrate` and `purge` to the `swarm` group.

Each is the top-level command of that name, acting on the stack of this directory.
"""

from rmqcluster.cli.maintain.backup import backup, restore
from rmqcluster.cli.maintain.migrate import migrate
from rmqcluster.cli.messages.commands import messages
from rmqcluster.cli.messages.purge import purge
from rmqcluster.cli.swarm.group import swarm

for command in (backup, restore, messages, migrate, purge):
    swarm.add_command(command)
