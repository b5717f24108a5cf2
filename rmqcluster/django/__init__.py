"""A backend for Django's tasks framework, and the Django app that keeps tasks in the project's own transactions.

Only Django imports this package, when a project's `TASKS` or `INSTALLED_APPS` names it.
"""

from typing import TYPE_CHECKING

__all__ = ["TaskBackend"]

if TYPE_CHECKING:
    from rmqcluster.django.backend import TaskBackend
else:

    def __getattr__(name: str) -> object:
        """Import the backend at its first use, since a project that only installs the app may lack the framework."""
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from rmqcluster.django.backend import TaskBackend

        return TaskBackend
