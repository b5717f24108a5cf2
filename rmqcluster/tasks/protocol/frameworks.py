"""Looks after the connections of Django and SQLAlchemy in a worker's processes, which fork and run many tasks.

Neither framework is imported unless the application uses it.
"""

import gc
import os
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from typing import Any

from rmqcluster.tasks.application.app_modules import SETTINGS_VARIABLE

# Django's handlers for caches and task backends, by module. They keep their backends in a context variable, so
# each task would connect again. Database connections are kept by thread, and do not have that problem.
_BACKEND_HANDLERS = {"django.core.cache": "caches", "django.tasks": "task_backends", "django_tasks": "task_backends"}
# The backends that finished tasks have left for reuse: for each task, a list of (handler, alias, backend).
_idle_backends: list[list[tuple[Any, str, object]]] = []


def has_django() -> bool:
    """Tell whether Django has been set up in this process."""
    registry = sys.modules.get("django.apps")
    return registry is not None and bool(registry.apps.ready)


def set_up_django() -> None:
    """Set Django up, if the environment names its settings and it is not set up yet."""
    if os.environ.get(SETTINGS_VARIABLE) and not has_django():
        import_module("django").setup()


def check_django_connections(is_starting: bool, is_alone: bool) -> None:
    """Tidy this thread's database connections before or after a task, as Django does around a request.

    `is_alone` says that no other task is running that may use them. Only then is the log of queries reset, and a
    connection closed if Django finds it unusable or older than CONN_MAX_AGE.

    `is_starting` is true before a task, and false after it. Before a task, each open connection is also tested, and
    closed if it is broken, so that Django connects again.
    """
    database = import_module("django.db")
    if is_alone:
        database.reset_queries()
    for connection in database.connections.all(initialized_only=True):
        if is_alone:
            connection.close_if_unusable_or_obsolete()
        if is_starting and connection.connection is not None:
            if connection.is_usable():
                connection.health_check_done = True
            else:
                connection.close()


def reuse_django_backends() -> None:
    """Give a task the caches and task backends of one that has ended. Call it in the new task's context."""
    for handler, alias, backend in _idle_backends.pop() if _idle_backends else ():
        handler[alias] = backend


def keep_django_backends() -> None:
    """Keep the caches and task backends that a task has used, for a later one. Call it in the ended task's context."""
    handlers: list[Any] = [getattr(sys.modules.get(module), name, ()) for module, name in _BACKEND_HANDLERS.items()]
    used = [(handler, alias) for handler in handlers for alias in handler if hasattr(handler._connections, alias)]
    if used:
        _idle_backends.append([(handler, alias, handler[alias]) for handler, alias in used])


def release_connections() -> None:
    """Close the connections that Django and SQLAlchemy opened while the application was imported.

    Forks that shared a connection would read each other's answers.
    """
    if has_django():
        for connection in import_module("django.db").connections.all(initialized_only=True):
            connection.close()
            if connection.alias in getattr(connection, "_connection_pools", ()):
                connection.close_pool()
        if (cache := sys.modules.get("django.core.cache")) is not None:
            cache.close_caches()
    if (sqlalchemy := sys.modules.get("sqlalchemy")) is not None:
        # SQLAlchemy has no list of its engines, so all objects are searched. `isinstance` would read `__class__`,
        # which makes a lazy proxy such as Django's `SimpleLazyObject` load its target. `type` does not.
        for engine in [
            candidate for candidate in gc.get_objects() if issubclass(type(candidate), sqlalchemy.engine.Engine)
        ]:
            is_in_memory = engine.name == "sqlite" and not isinstance(engine.pool, sqlalchemy.pool.QueuePool)
            if not is_in_memory:  # an in-memory database would vanish with its connection
                # An async engine's connections are dropped without closing them, because their loop has ended.
                engine.dispose(close=not getattr(engine.dialect, "is_async", False))


def open_connections() -> list[str]:
    """Return the remote addresses of this process's connected stream sockets, such as "10.0.0.5 port 5432".

    Callers use this to find connections that an application's imports have left open.
    """
    return sorted(set(_peers().values()))


def cut_connections() -> None:
    """Close the connected stream sockets, because one fork could read the reply that was meant for another.

    Their descriptors stay in use, for a socket whose other end is closed. So to their owners it looks as if the server
    had hung up, and most libraries connect again.
    """
    for descriptor in _peers():
        dead, other_end = socket.socketpair()
        with dead, other_end:
            dead.setblocking(os.get_blocking(descriptor))
            os.dup2(dead.fileno(), descriptor, inheritable=False)


def _peers() -> dict[int, str]:
    """Return the remote address of each connected stream socket by its descriptor. Forks can share a datagram one."""
    gc.collect()  # closes the sockets that nothing refers to any more
    peers = {}
    for name in os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd"):  # noqa: PTH208 - only the names
        with suppress(OSError):  # the descriptor is not a socket, or is not connected
            was_blocking = os.get_blocking(int(name))
            sock = socket.socket(fileno=int(name))
            try:
                # Standard input, output and error may be sockets too, but are not the application's connections.
                if int(name) > 2 and sock.type == socket.SOCK_STREAM and (peer := sock.getpeername()):
                    peers[int(name)] = f"{peer[0]} port {peer[1]}" if isinstance(peer, tuple) else ascii(peer)
            finally:
                # Wrapping the descriptor has made it non-blocking if a default timeout is set.
                os.set_blocking(sock.detach(), was_blocking)
    return peers


def warning_of(connections: Iterable[str]) -> str:
    """Return the warning that the application's imports have left these connections open."""
    advice = "connect in the function or under @on_process_start, or close them after use"
    return f"the imports leave connections open ({', '.join(connections)}), which workers close; {advice}"
