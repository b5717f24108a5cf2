"""The SQL of the task database's revision 0001, which must never change.

It is apart from its migration, because a restore creates these tables without Alembic.
"""

REVISION = "0001"
CREATE_FIRST_TABLES = """
create table definition (
    name text primary key,
    version integer not null default 1,
    content jsonb not null,
    enabled boolean not null default true,
    next_run timestamptz,  -- of its schedule
    changed_at timestamptz not null default now()
);

create table task (
    id uuid primary key,
    number bigint generated always as identity unique,
    definition text not null references definition,
    key text,  -- one of a definition: submitted again, it is the same task
    payload bytea not null,
    priority text not null,
    state text not null default 'waiting',
    ready_at timestamptz not null default now(),
    deadline timestamptz,
    cancel_by text,  -- who wants it to end
    submitted_at timestamptz not null default now(),
    submitted_by text not null,
    finished_at timestamptz,
    attempt integer not null default 0,  -- the newest; token, worker and account are of this one
    token text not null default '',
    worker text not null default '',
    account text not null default '',
    failures integer not null default 0,
    postponed integer not null default 0,
    preempted integer not null default 0,
    result bytea,
    error text
);
create unique index on task (definition, key) where key is not null;
create index on task (definition, priority, ready_at, number) where state = 'waiting';
create index on task (number) where state in ('dispatched', 'running');
create index on task (id) where cancel_by is not null and finished_at is null;
create index on task (deadline) where deadline is not null and finished_at is null;
create index on task (finished_at) where finished_at is not null;

create table attempt (  -- written when it has ended
    task uuid not null references task on delete cascade,
    number integer not null,
    ended_at timestamptz not null default now(),
    worker text not null,
    error text not null,
    exit_code integer not null,
    seconds double precision not null,
    cpu_seconds double precision not null,
    memory_bytes bigint not null,
    log text not null,
    primary key (task, number)
);

create table history (  -- append-only
    number bigint generated always as identity primary key,
    task uuid not null references task on delete cascade,
    attempt integer not null,
    at timestamptz not null default clock_timestamp(),
    before text,
    after text not null,
    rule integer not null,
    reason text not null,
    actor text not null
);
create index on history (task, number);

create table audit (  -- append-only
    number bigint generated always as identity primary key,
    at timestamptz not null default clock_timestamp(),
    actor text not null,
    what text not null,
    subject text not null,
    before jsonb,
    after jsonb
);
create index on audit (at);

create table worker (  -- as it reported last
    id text primary key,
    name text not null,
    account text not null,
    tier text not null,
    slots integer not null,
    running integer not null,
    protections text not null,
    seen_at timestamptz not null
);

create table dead_letter (  -- what no worker would have, and no scheduler knows
    number bigint generated always as identity primary key,
    at timestamptz not null default now(),
    exchange text not null,
    routing_key text not null,
    reason text not null,
    type text,
    body bytea not null,
    requeued boolean not null default false
);

create table scheduler (  -- one row: who leads, and until when if it is not heard of again
    one boolean primary key default true check (one),
    leader text not null default '',
    epoch bigint not null default 0,
    until timestamptz not null default '-infinity'
);
insert into scheduler default values;
insert into definition (name, content) values ('hello', '{"run": "hello"}');  -- to try whether it works
"""
