"""A backend for Django's tasks framework.

Only Django imports this package, when a project's `TASKS` setting names it. Nothing else in rmqcluster does.
"""

from rmqcluster.django.backend import TaskBackend

__all__ = ["TaskBackend"]
