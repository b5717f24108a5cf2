"""The missing operator for RabbitMQ on Docker Swarm, coordinated by Redis."""

from rmqcluster import _moved

__version__ = "0.19.0"

_moved.install()
