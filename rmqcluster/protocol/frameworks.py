"""What Django and SQLAlchemy need in a process that forks, and runs one task after the other.

Neither is imported unless the application asks for it.
"""

import gc
import os
import sys
from importlib import import_module

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"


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
