"""Two parts of a member's start: writing the Erlang cookie to its volume, and recording why a start failed."""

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
    """Write the Erlang cookie that the broker is to use into its home directory.

    During a rotation, the *keyring* file lists the old and the new cookie, and the member keeps the one that its broker
    had. The keyring is deleted once the member uses the newest cookie and is configured with it.

    A member that missed a rotation gets the newest cookie, but only if a running member of its own cluster signs with
    that. Otherwise, a volume with another cookie raises ConfigurationError.
    """
    home = settings.paths.home
    valid_cookies = keyring(settings)
    newest = valid_cookies.next or settings.cookie
    cookie = valid_cookies.own or settings.cookie
    missed_rotation = lines(home / COOKIE_FILE) not in ((), (newest,)) and _is_in_use(settings, marker, newest)
    if missed_rotation:
        journal.say("the cluster has changed its Erlang cookie; this volume gets the new one")
    cookie = newest if missed_rotation else cookie
    write_cookie(home, cookie, overwrite=missed_rotation)
    if cookie != settings.cookie:
        journal.say("RABBITMQ_ERLANG_COOKIE is out of date: configure the cookie that was switched to", kind="warning")
    elif cookie == newest:
        with suppress(OSError):  # a keyring that stays behind has no effect any more
            (home / KEYRING_FILE).unlink()


def _is_in_use(settings: Settings, marker: Marker | None, cookie: Secret) -> bool:
    """Tell whether another running member of this volume's cluster signs with `cookie`. False if Redis cannot say."""
    with suppress(RmqclusterError), closing(RedisStore(settings, node=settings.node, instance="")) as store:
        others = [announcement for announcement in store.announced_with(cookie) if announcement.node != settings.node]
        return marker is not None and any(announcement.cluster_id == marker.cluster_id for announcement in others)
    return False


@contextmanager
def failure_recorded(settings: Settings) -> Iterator[None]:
    """Write the cause of any error in the block to the history, where `status` finds it, and raise the error again.

    There is only one attempt to write it, which Redis' timeouts keep short. A requested stop is not recorded.
    """
    try:
        yield
    except Stopped:
        raise
    except Exception as error:
        cause = str(error) if isinstance(error, RmqclusterError) else f"a bug ({type(error).__name__}); see its log"
        with suppress(RmqclusterError), closing(RedisStore(settings, node=settings.node, instance="")) as store:
            store.record_event(Event(settings.node, "exit", " ".join(cause.split())))
        raise
