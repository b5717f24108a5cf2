"""A backend for Django's tasks framework. Django imports it by its `TASKS` setting; nothing in rmqcluster does."""

from rmqcluster.django.backend import TaskBackend

__all__ = ["TaskBackend"]
