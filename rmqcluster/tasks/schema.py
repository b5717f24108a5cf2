"""What is known of the task database's schema without a driver: the host that restores a backup may have none."""

from pathlib import Path

MIGRATIONS = Path(__file__).with_name("migrations")
LOCK = 0x726D71  # of PostgreSQL's advisory locks
# The leader locks `scheduler` first, so whoever locks them all does too.
TABLES = (
    *("scheduler", "definition", "task", "attempt", "history", "audit", "worker", "dead_letter", "task_origin"),
    *("definition_extension", "worker_extension"),
)
LANDMARK = "scheduler.database"  # an exchange that exists once the cluster has had a task database

# Not a migration: schedulers of earlier releases refuse a revision that they do not know, and ignore a table.
# `known`: the cluster had no database before this one, or the operator has restored or accepted it. One that
# schedulers have led before is not blank. `lost`: it is not known, and the cluster had one.
ORIGIN = """
create table if not exists task_origin (
    one boolean primary key default true check (one),
    created_at timestamptz not null default now(),
    known boolean not null,
    lost boolean not null default false
);
insert into task_origin (known) select exists (select from audit) on conflict do nothing;
"""
# Tables for the same reason, and not columns: a new column fails the prepared `select *` of a program that runs.
EXTENSIONS = """
create table if not exists definition_extension (
    name text primary key,
    version integer not null,
    content jsonb not null
);
create table if not exists worker_extension (
    id text primary key,
    takes_direct_offers boolean not null,
    functions text[] not null,
    secrets text[] not null,
    draining boolean not null,
    seen_at timestamptz not null
);
"""
ACCEPT = "update task_origin set known = true, lost = false"


def revisions() -> set[str]:
    """Those that this version can run with, or migrate from."""
    return {path.name.partition("_")[0] for path in (MIGRATIONS / "versions").glob("[0-9]*.py")}
