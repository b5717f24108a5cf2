"""Where each command is declared, and where `--help` lists it. The command is the function of its name."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Job:
    """`module` is below `rmqcluster.cli`. A job without a `summary` is rarely needed, and is listed by name alone."""

    module: str
    summary: str = ""


_OPERATIONS = "maintain.operation_commands"
JOBS = {
    "Set up": {
        "init": Job("lifecycle.setup", "Write a stack's files and secrets into a directory."),
        "up": Job("lifecycle.changes", "Start the cluster, or roll out what has changed."),
        "migrate": Job("maintain.migrate", "Move in from another RabbitMQ, with its messages."),
        "down": Job("lifecycle.removal", "Stop the cluster and keep its data."),
        "clean": Job("lifecycle.removal", "Stop the cluster and remove its data."),
        "build": Job("lifecycle.setup"),
        "check": Job("lifecycle.setup"),
        "adopt": Job("maintain.adopt"),
        "render": Job("lifecycle.setup"),
        "haproxy": Job("lifecycle.setup"),
        "systemd-unit": Job("systemd_unit"),
        "completion": Job("main"),
    },
    "Watch": {
        "status": Job("watch.status", "Show the cluster's state, what happens next and what to do."),
        "queues": Job("watch.queues", "List the queues with their replicas and problems."),
        "history": Job("watch.history", "Show what happened, oldest first."),
        "logs": Job("watch.logs", "Show the logs, merged by time."),
        "doctor": Job("watch.doctor", "Check settings, Redis, DNS, cookie, ports, clock, versions."),
        "health": Job("watch.status"),
        "wait": Job("watch.status"),
        "ui": Job("parts.commands"),
        "explain": Job("watch.explain"),
        "bundle": Job("watch.bundle"),
        "show": Job("parts.commands"),
        "shell": Job("parts.commands"),
    },
    "Maintain": {
        "scale": Job("lifecycle.changes", "Grow or shrink to 1, 3, 5 or 7 members."),
        "restart": Job("lifecycle.changes", "Restart the members one at a time."),
        "rotate": Job("lifecycle.changes", "Replace secrets while the cluster serves."),
        "convert": Job("maintain.convert", "Turn classic queues into quorum queues, with their messages."),
        "backup": Job("maintain.backup", "Write accounts, queue definitions and tasks to a file."),
        "restore": Job("maintain.backup", "Restore a backup into the running cluster."),
        "drain": Job(_OPERATIONS),
        "revive": Job(_OPERATIONS),
        "finalize": Job("maintain.finalize"),
        "provision": Job("maintain.provision"),
        "failover": Job(_OPERATIONS),
        "rebalance": Job(_OPERATIONS),
        "pause": Job("maintain.pause"),
        "resume": Job("maintain.pause"),
        "retire": Job("maintain.retire"),
        "switch-cookie": Job("maintain.switch_cookie"),
    },
    "Applications": {
        "env": Job("lifecycle.setup", "Print the settings that an application needs."),
        "app": Job("lifecycle.changes", "Run your @task functions on the workers."),
        "task": Job("tasks.commands", "Submit, follow and define tasks."),
        "messages": Job("messages.commands", "Look at, move, export and import the messages of a queue."),
        "purge": Job("messages.purge"),
        "bus": Job("applications.bus"),
        "slices": Job("applications.bus"),
        "federation": Job("applications.bus"),
    },
    "Repair": {
        "replace": Job(_OPERATIONS),
        "rejoin": Job(_OPERATIONS),
        "accept": Job(_OPERATIONS),
        "forget": Job("maintain.destructive_commands"),
        "recover": Job("maintain.destructive_commands"),
        "clear": Job("maintain.clear"),
    },
    "Try failures": {
        "drill": Job("applications.drill"),
        "kill": Job("lifecycle.faults"),
        "start": Job("lifecycle.faults"),
    },
    "Run as a service": {
        "entrypoint": Job("main"),
        "healthcheck": Job("main"),
        "monitor": Job("watch.monitor"),
        "scheduler": Job("tasks.services"),
        "worker": Job("tasks.services"),
    },
}
# Released spellings of jobs above, and what a rollout asks of a member.
HIDDEN = {"demo": "demo.commands", "swarm": "swarm.group", "validate": "validate", "survey": "watch.survey"}
MODULES = {name: job.module for section in JOBS.values() for name, job in section.items()} | HIDDEN
