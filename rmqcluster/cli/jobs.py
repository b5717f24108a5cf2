"""The list of all commands: which module declares each, and in which section `--help` shows it.

A *job* is a top-level command. `main.py` finds it in its module under the same name, with `_` in place of `-`.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Listing:
    """Where a command is declared, and how `--help` describes it.

    `module` is relative to `rmqcluster.cli`. A command without a `summary` is rarely needed, and is listed by name
    only.
    """

    module: str
    summary: str = ""


_OPERATIONS = "maintain.operation_commands"
JOBS = {
    "Set up": {
        "init": Listing("lifecycle.setup", "Write a stack's files and secrets into a directory."),
        "up": Listing("lifecycle.changes", "Start the cluster, or roll out what has changed."),
        "migrate": Listing("maintain.migrate", "Move in from another RabbitMQ, with its messages."),
        "down": Listing("lifecycle.changes", "Stop the cluster and keep its data."),
        "clean": Listing("lifecycle.changes", "Stop the cluster and remove its data."),
        "build": Listing("lifecycle.setup"),
        "check": Listing("lifecycle.setup"),
        "adopt": Listing("maintain.adopt"),
        "render": Listing("lifecycle.setup"),
        "haproxy": Listing("lifecycle.setup"),
        "systemd-unit": Listing("systemd_unit"),
        "completion": Listing("main"),
    },
    "Watch": {
        "status": Listing("watch.status", "Show the cluster's state, what happens next and what to do."),
        "queues": Listing("watch.queues", "List the queues with their replicas and problems."),
        "top": Listing("watch.top"),
        "history": Listing("watch.history", "Show what happened, oldest first."),
        "logs": Listing("watch.logs", "Show the logs, merged by time."),
        "doctor": Listing("watch.doctor", "Check settings, Redis, DNS, cookie, ports, clock, versions."),
        "health": Listing("watch.status"),
        "wait": Listing("watch.status"),
        "notify": Listing("maintain.notify"),
        "ui": Listing("lifecycle.parts"),
        "explain": Listing("watch.explain"),
        "bundle": Listing("watch.bundle"),
        "debug": Listing("lifecycle.parts"),
        "show": Listing("lifecycle.parts"),
        "shell": Listing("lifecycle.parts"),
    },
    "Maintain": {
        "scale": Listing("lifecycle.changes", "Grow or shrink to 1, 3, 5 or 7 members."),
        "restart": Listing("lifecycle.changes", "Restart the members one at a time."),
        "rotate": Listing("lifecycle.changes", "Replace secrets while the cluster serves."),
        "convert": Listing("maintain.convert", "Turn classic queues into quorum queues, with their messages."),
        "backup": Listing("maintain.backup", "Write a backup to a file, or list the restore points."),
        "restore": Listing("maintain.restore", "Restore a point in time or a backup, or undo a purge."),
        "replay": Listing("maintain.replay", "Publish again what a queue has delivered within some time."),
        "standby": Listing("maintain.sites"),
        "promote": Listing("maintain.sites"),
        "hand-over": Listing("maintain.sites"),
        "drain": Listing(_OPERATIONS),
        "revive": Listing(_OPERATIONS),
        "finalize": Listing("maintain.finalize"),
        "provision": Listing("maintain.provision"),
        "failover": Listing(_OPERATIONS),
        "rebalance": Listing(_OPERATIONS),
        "pause": Listing("maintain.pause"),
        "resume": Listing("maintain.pause"),
        "retire": Listing("maintain.retire"),
        "switch-cookie": Listing("maintain.switch_cookie"),
    },
    "Applications": {
        "env": Listing("lifecycle.setup", "Print the settings that an application needs."),
        "app": Listing("lifecycle.changes", "Run your @task functions on the workers."),
        "dev": Listing("lifecycle.changes", "Run them in place on the demo, and reload after an edit."),
        "task": Listing("tasks.commands", "Submit, follow and define tasks."),
        "messages": Listing("messages.commands", "Look at, move, export and import the messages of a queue."),
        "purge": Listing("messages.purge"),
        "bus": Listing("applications.bus"),
        "slices": Listing("applications.bus"),
        "federation": Listing("applications.bus"),
    },
    "Repair": {
        "restart-broker": Listing("maintain.restart_broker"),
        "replace": Listing(_OPERATIONS),
        "rejoin": Listing(_OPERATIONS),
        "accept": Listing(_OPERATIONS),
        "forget": Listing("maintain.destructive_commands"),
        "recover": Listing("maintain.destructive_commands"),
        "clear": Listing("maintain.clear"),
        "redis-flush": Listing("lifecycle.parts"),
        "postgres-create-db": Listing("lifecycle.parts"),
        "postgres-drop-db": Listing("lifecycle.parts"),
    },
    "Try failures": {
        "drill": Listing("applications.drill"),
        "kill": Listing("lifecycle.changes"),
        "start": Listing("lifecycle.changes"),
    },
    "Run as a service": {
        "entrypoint": Listing("main"),
        "healthcheck": Listing("main"),
        "monitor": Listing("watch.monitor"),
        "scheduler": Listing("tasks.services"),
        "worker": Listing("tasks.services"),
    },
}
# `--help` omits these. Only a rollout runs them.
HIDDEN = {"validate": "validate", "survey": "watch.survey", "backup-service": "maintain.backup_service"}
MODULES = {name: job.module for section in JOBS.values() for name, job in section.items()} | HIDDEN
