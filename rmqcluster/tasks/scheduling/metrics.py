"""A scheduler's HTTP endpoints, for Prometheus, `status` and the status page.

Each request for figures reads the database, so all schedulers give the same ones, apart from whether they lead.
`/health` answers from this scheduler's own latest probe instead.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import asdict
from threading import Thread

from rmqcluster.errors import ConfigurationError, StoreUnavailable
from rmqcluster.supervisor.api.answers import PROMETHEUS, TEXT, Answer, Request, as_json, not_now
from rmqcluster.supervisor.api.exposition import Scrape
from rmqcluster.supervisor.api.http_server import HttpServer
from rmqcluster.tasks.protocol.queues import TIERS
from rmqcluster.tasks.scheduling.health import HealthProbe
from rmqcluster.tasks.storage.database import connect, translated
from rmqcluster.tasks.storage.origin import lost_at

_OLDEST = """
    select extract(epoch from now() - min(ready_at)) from task join definition on definition.name = task.definition
    where state = 'waiting' and ready_at <= now() and enabled"""
# The metrics without labels, each as (name, help text, query).
# fmt: off
SINGLE = (
    ("rmqcluster_tasks_waiting", "Tasks that wait for their time, their next try or a worker.",
     "select count(*) from task where state = 'waiting'"),
    ("rmqcluster_tasks_running", "Tasks that a worker has, or may take at any moment.",
     "select count(*) from task where state in ('dispatched', 'running')"),
    ("rmqcluster_tasks_failed", "Tasks that failed for good in the last five minutes.",
     "select count(*) from task where finished_at > now() - interval '5 minutes' and state in ('failed', 'expired')"),
    ("rmqcluster_tasks_oldest_seconds", "How long the first of the waiting tasks could have run already.",
     _OLDEST),
    ("rmqcluster_tasks_database_lost", "Has PostgreSQL started empty in place of the task database?",
     "select bool_or(lost) from task_origin"),
    ("rmqcluster_scheduler_leads", "Does this scheduler lead?",
     "select leader = %(me)s and until > clock_timestamp() from scheduler"),
)
# fmt: on
WORKERS = ("rmqcluster_workers", "Workers that reported in the last 15 seconds.")
_WORKERS = "select tier, count(*) from worker where seen_at > now() - interval '15 seconds' group by tier"
SECONDS = 5  # the timeout of one query, however many tasks there are


def _answer(path: str, database: str, me: str) -> Answer:
    """Answer a request for `/metrics`, `/tasks` or `/database`. `me` is this scheduler's id.

    Raises DatabaseUnavailable.
    """
    with closing(connect(database, "rmqcluster metrics")) as connection, translated():
        connection.execute(f"set statement_timeout = '{SECONDS}s'")
        if path == "/database":
            return as_json({"lost_at": lost_at(connection) or None})
        values = {name: connection.execute(query, {"me": me}).fetchall()[0][0] for name, _, query in SINGLE}
        workers = dict.fromkeys(TIERS, 0) | dict(connection.execute(_WORKERS).fetchall())
    if path == "/tasks":
        tasks = {state: values[f"rmqcluster_tasks_{state}"] for state in ("waiting", "running", "failed")}
        return as_json({"tasks": tasks, "workers": workers})
    scrape = Scrape()
    for name, text, _ in SINGLE:
        scrape.single(name, text, values[name])
    scrape.labelled(*WORKERS, "tier", workers)
    return Answer(200, PROMETHEUS, scrape.text())


@contextmanager
def served(
    database: str, me: str, address: tuple[str, int] | None, health: HealthProbe | None = None
) -> Iterator[None]:
    """Serve `/metrics`, `/tasks`, `/database` and `/health` at the address, if there is one, during the block.

    `/health` is served only if `health` is given. Raises ConfigurationError if the port cannot be used.
    """

    def respond(request: Request) -> Answer:
        if request.path == "/health" and health is not None:
            return as_json(asdict(health.report()))
        if request.path not in ("/metrics", "/tasks", "/database"):
            return Answer(404, TEXT, "a scheduler has /metrics, /tasks, /database and /health only\n")
        try:
            return _answer(request.path, database, me)
        except StoreUnavailable as error:
            return not_now(str(error))

    if address is None:
        yield
        return
    try:
        server = HttpServer(address, respond, ())
    except OSError as error:
        raise ConfigurationError(
            f"RMQCLUSTER_TASKS_METRICS_PORT {address[1]} cannot be used: {error.strerror or error}. Choose a free one"
        ) from error
    with server:
        Thread(target=server.serve_forever, name="metrics", daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
