"""What Django and SQLAlchemy need in a process that forks, and runs one task after the other.

Neither is imported unless the application asks for it.
"""

import gc
import os
import socket
import sys
from collections.abc import Iterable
from contextlib import suppress
from importlib import import_module
from typing import Any

from rmqcluster.tasks.application.app_modules import SETTINGS_VARIABLE as SETTINGS_VARIABLE

# These keep their backends in a context variable, so each task would connect again. Databases are kept by thread.
_BACKEND_HANDLERS = {"django.core.cache": "caches", "django.tasks": "task_backends", "django_tasks": "task_backends"}
_idle_backends: list[list[tuple[Any, str, object]]] = []  # for each task that has left some: handler, alias, backend


def has_django() -> bool:
    """Is it set up?"""
    registry = sys.modules.get("django.apps")
    return registry is not None and bool(registry.apps.ready)


def set_up_django() -> None:
    """Once, and only if the environment names its settings."""
    if os.environ.get(SETTINGS_VARIABLE) and not has_django():
        import_module("django").setup()


def check_django_connections(is_starting: bool, is_alone: bool) -> None:
    """Around a task, for this thread: what Django does around a request, and a kept connection is tested first.

    One that works is closed only if no other task may be using it.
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
    """Before a task, in its context: it takes over the caches and task backends of one that has ended."""
    for handler, alias, backend in _idle_backends.pop() if _idle_backends else ():
        handler[alias] = backend


def keep_django_backends() -> None:
    """After a task, in its context."""
    handlers: list[Any] = [getattr(sys.modules.get(module), name, ()) for module, name in _BACKEND_HANDLERS.items()]
    used = [(handler, alias) for handler in handlers for alias in handler if hasattr(handler._connections, alias)]
    if used:
        _idle_backends.append([(handler, alias, handler[alias]) for handler, alias in used])


def release_connections() -> None:
    """After the imports: forks that shared a connection would read each other's answers."""
    if has_django():
        for connection in import_module("django.db").connections.all(initialized_only=True):
            connection.close()
            if connection.alias in getattr(connection, "_connection_pools", ()):
                connection.close_pool()
        if (cache := sys.modules.get("django.core.cache")) is not None:
            cache.close_caches()
    if (sqlalchemy := sys.modules.get("sqlalchemy")) is not None:
        # Not isinstance, which would evaluate lazy objects.
        for engine in [one for one in gc.get_objects() if issubclass(type(one), sqlalchemy.engine.Engine)]:
            is_in_memory = engine.name == "sqlite" and not isinstance(engine.pool, sqlalchemy.pool.QueuePool)
            if not is_in_memory:  # its connection is its data
                engine.dispose(close=not getattr(engine.dialect, "is_async", False))  # whose loop has ended


def open_connections() -> list[str]:
    """Where this process's connections lead. Sharing a socket for datagrams does no harm, so those are left out."""
    gc.collect()
    peers = set()
    for name in os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd"):  # noqa: PTH208 - only the names
        with suppress(OSError):  # no socket, or not connected
            was_blocking, opened = os.get_blocking(int(name)), socket.socket(fileno=int(name))
            try:
                if int(name) > 2 and opened.type == socket.SOCK_STREAM and (peer := opened.getpeername()):
                    peers.add(f"{peer[0]} port {peer[1]}" if isinstance(peer, tuple) else ascii(peer))
            finally:
                os.set_blocking(opened.detach(), was_blocking)  # a default timeout changes it
    return sorted(peers)


def warning_of(connections: Iterable[str]) -> str:
    advice = "connect in the function or under @on_process_start, or close them after use"
    return f"the imports leave connections open ({', '.join(connections)}), which tasks would share; {advice}"
