"""A member's start: which cookie its volume gets, and a failure's cause in the history, where `status` finds it."""

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_FILE, keyring, lines
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.cluster.core.model import Marker
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import RmqclusterError, Stopped
from rmqcluster.supervisor.agent.journal import Journal


def settle_cookie(settings: Settings, marker: Marker | None, journal: Journal) -> None:
    """Raises ConfigurationError for a volume with another cookie, unless its own cluster has left that one behind."""
    home, found = settings.paths.home, keyring(settings)
    newest, cookie = found.next or settings.cookie, found.own or settings.cookie
    has_missed = lines(home / COOKIE_FILE) not in ((), (newest,)) and _is_in_use(settings, marker, newest)
    if has_missed:
        journal.say("the cluster has changed its Erlang cookie; this volume gets the new one")
    cookie = newest if has_missed else cookie
    write_cookie(home, cookie, overwrite=has_missed)
    if cookie != settings.cookie:
        journal.say("RABBITMQ_ERLANG_COOKIE is out of date: configure the cookie that was switched to", kind="warning")
    elif cookie == newest:
        with suppress(OSError):  # it counts for nothing now
            (home / KEYRING_FILE).unlink()


def _is_in_use(settings: Settings, marker: Marker | None, cookie: Secret) -> bool:
    """Does a running member of this volume's cluster sign with it?"""
    with suppress(RmqclusterError), closing(RedisStore(settings, node=settings.node, instance="")) as store:
        others = [one for one in store.announced_with(cookie) if one.node != settings.node]
        return marker is not None and any(one.cluster_id == marker.cluster_id for one in others)
    return False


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
