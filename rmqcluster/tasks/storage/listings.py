"""The SQL queries behind the lists that the `task` commands print, one for each list."""

from rmqcluster.tasks.storage import compatibility, schema

SUMMARY = """
    select definition, count(*) filter (where state = 'waiting') as waiting,
        count(*) filter (where state in ('dispatched', 'running')) as running,
        count(*) filter (where state = 'succeeded') as succeeded,
        count(*) filter (where state in ('failed', 'expired')) as failed
    from task group by definition order by definition"""
WORKERS = f"""
    select name, tier, slots, running, draining, cardinality(functions) as functions, account, protections,
        now() - seen_at as silent, id
    from {schema.WORKERS}
    where seen_at > now() - interval '1 minute' order by tier, name"""  # noqa: S608 - made of constants
DEFINITIONS = f"""
    select name, version, enabled, {compatibility.PROGRAM} as run,
        coalesce(content->>'function', '') as function, coalesce(content->>'tier', 'small') as tier, next_run,
        array_to_string(array(select jsonb_array_elements_text(content->'projects')), ', ') as project
    from {schema.DEFINITIONS} where not content ? 'deleted' order by name"""  # noqa: S608 - made of constants
DEAD_LETTERS = """
    select number, at, exchange, routing_key, reason, length(body) as bytes, requeued from dead_letter
    order by number"""
AUDIT = "select at, actor, what, subject, before, after from audit order by number desc limit %s"
