"""`python -m bench [--only GROUP …]`: measure, print each row with its target, and write bench/results.md."""

import argparse
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench import (
    backup,
    browsers,
    bus,
    client,
    commands,
    conversion,
    coroutines,
    deep,
    defaults,
    definitions,
    django_jobs,
    failover,
    healing,
    hook,
    hostloss,
    idle,
    life,
    limping,
    migration,
    mover,
    outage,
    over_ssh,
    pause,
    points,
    proxy,
    queues,
    replay,
    restraint,
    rollout,
    scan,
    sizing,
    steal,
    tasks,
    watching,
    wide,
)
from bench.rivals import Say
from bench.table import Row, report
from rmqcluster.deploy.demo import rabbitmq

REPORT = Path(__file__).parent / "results.md"


@dataclass(frozen=True, slots=True)
class Group:
    """One table of the report; `measure` gets how often, where that may be chosen."""

    subject: str
    title: str
    measure: Callable[[int, Say], list[Row]]
    times: int
    unit: str
    hosts_version: Callable[[], str] | None = None  # of RabbitMQ, if the group runs on test hosts that bring their own


LOSS = "A member is lost"
STRAIN = "Stalls, bad links and overload"
CHANGES = "Planned changes"
COST = "Processor time and memory"
PYTHON = "The Python client and tasks"
GROUPS = {
    "life": Group(LOSS, "Start and crash", life.measure, 3, "rounds"),
    "restraint": Group(STRAIN, "Hiccups and rushes", restraint.measure, 1, "rounds"),
    "defaults": Group(STRAIN, "Floods and rushes with TLS", defaults.measure, 3, "rushes"),
    "limping": Group(STRAIN, "A member limps", limping.measure, limping.FAULT_SECONDS, "seconds of each fault"),
    "sizing": Group(COST, "A small and a large workload", sizing.measure, 30, "seconds of traffic"),
    "idle": Group(COST, "An idle cluster", idle.measure, 3, "minutes"),
    "compose": Group(COST, "An idle cluster under Compose", idle.measure_compose, 1, "minutes"),
    "rest": Group(COST, "At rest", life.measure_rest, 2, "minutes"),
    "queues": Group(COST, "Many queues", queues.measure, 1500, "queues"),
    "hook": Group(COST, "Programs that name no queue type", hook.measure, 5, "rounds"),
    "watching": Group(COST, "The lease holder", watching.measure, 1500, "queues"),
    "failover": Group(LOSS, "Failover", failover.measure, 2, "rounds of each kind"),
    "healing": Group(LOSS, "Healing", healing.measure, 3, "rounds"),
    "deep": Group(LOSS, "Healing a large backlog", deep.measure, 100, "percent of the backlog"),
    "slowlink": Group(LOSS, "Healing over a slow link", deep.measure_slow_link, 100, "percent of the backlog"),
    "pause": Group(LOSS, "What a publisher sees", pause.measure, 10, "kills of each"),
    "rollout": Group(CHANGES, "A rolling change", rollout.measure, 3, "rounds of each"),
    "wide": Group(CHANGES, "Thousands of classic queues", wide.measure, 10_000, "queues"),
    "ssh": Group(CHANGES, "A rolling restart over ssh", over_ssh.measure, 2, "rounds of each", over_ssh.version),
    "rotation": Group(CHANGES, "A cookie rotation", rollout.measure_rotations, 5, "rotations"),
    "conversion": Group(CHANGES, "A conversion", conversion.measure, 5, "conversions"),
    "definitions": Group(CHANGES, "An edit of the definitions", definitions.measure, 3, "rounds"),
    "outage": Group(LOSS, "One publisher, its member lost", outage.measure, 10, "kills"),
    "hostloss": Group(LOSS, "A host loses its power", hostloss.measure, 5, "losses of each"),
    "proxy": Group(LOSS, "Through the proxy", proxy.measure, 3, "rounds of each fault"),
    "client": Group(PYTHON, "Applications", client.measure, 5, "rounds"),
    "bus": Group(PYTHON, "Instances, slices, independent brokers", bus.measure, 3, "rounds"),
    "mover": Group(CHANGES, "Moving messages", mover.measure, 200_000, "messages of 1 KiB"),
    "backup": Group(CHANGES, "A backup with messages", backup.measure, 10, "percent of the backlog"),
    "points": Group(COST, "The backup service", points.measure, 100, "percent of the backlog"),
    "replay": Group(COST, "The replay log", replay.measure, 30, "seconds of flood for each side"),
    "migration": Group(CHANGES, "A migration", migration.measure, 100_000, "messages of 1 KiB"),
    "tasks": Group(PYTHON, "Tasks", tasks.measure, 3, "rounds"),
    "coroutines": Group(PYTHON, "Async tasks", coroutines.measure, 2, "rounds"),
    "django": Group(PYTHON, "Django jobs", django_jobs.measure, 3, "rounds"),
    "commands": Group(COST, "Commands, routes and calls", commands.measure, 3, "rounds"),
    "browsers": Group(COST, "Open status pages", browsers.measure, 3, "rounds"),
    "scan": Group(COST, "The monitor's scan", scan.measure, 100, "scans of each size"),
}


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="bench", description=__doc__)
    for name, group in GROUPS.items():
        parser.add_argument(f"--{name}", type=int, default=group.times, metavar="N", help=f"{group.unit}")
    parser.add_argument("--only", nargs="+", choices=list(GROUPS), default=list(GROUPS), help="measure these tables")
    parser.add_argument("--dry", action="store_true", help="show the rows and leave the report as it is")
    asked = parser.parse_args(arguments)
    rabbitmq.activate()
    for name in asked.only:
        group, times = GROUPS[name], max(1, getattr(asked, name))
        ticks = steal.cpu_ticks()
        rows = group.measure(times, lambda words: print(words, flush=True))
        unit = group.unit.replace("rounds", "round").replace("minutes", "minute") if times == 1 else group.unit
        how = f"`--only {name}`, {times:,} {unit}{steal.caption_note(ticks, steal.cpu_ticks())}"
        print(how, *(row.with_verdict() for row in rows), sep="\n", flush=True)
        if not asked.dry:  # after each group: one that fails takes nothing away from those before
            old = REPORT.read_text() if REPORT.exists() else ""
            hosts_version = group.hosts_version() if group.hosts_version else ""
            REPORT.write_text(report(old, group.subject, group.title, how, rows, hosts_version))


if __name__ == "__main__":
    main()
