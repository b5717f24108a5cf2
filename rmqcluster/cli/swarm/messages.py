"""The earlier spellings of the commands that send requests: `swarm backup` is `backup` on this directory's stack."""

from rmqcluster.cli.maintain.backup import backup, restore
from rmqcluster.cli.maintain.migrate import migrate
from rmqcluster.cli.messages.commands import messages
from rmqcluster.cli.messages.purge import purge
from rmqcluster.cli.swarm.group import swarm

for command in (backup, restore, messages, migrate, purge):
    swarm.add_command(command)
