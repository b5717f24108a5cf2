"""Leaves the cause of a failed start in the history, so that `status` can show it after the process is gone."""

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from rmqcluster.config.settings import Settings
from rmqcluster.core.records import Event
from rmqcluster.errors import RmqclusterError, Stopped
from rmqcluster.store.redis_store import RedisStore


@contextmanager
def failure_recorded(settings: Settings) -> Iterator[None]:
    """Makes one attempt, bounded by the Redis timeouts; the error is raised again either way."""
    try:
        yield
    except Stopped:
        raise
    except Exception as error:
        cause = str(error) if isinstance(error, RmqclusterError) else f"a bug ({type(error).__name__}); see its log"
        with suppress(RmqclusterError), closing(RedisStore(settings, node=settings.node, instance="")) as store:
            store.record_event(Event(settings.node, "exit", " ".join(cause.split())))
        raise
