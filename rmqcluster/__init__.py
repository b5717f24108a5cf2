"""The missing operator for RabbitMQ on Docker Swarm and plain hosts, coordinated by Redis."""

__version__ = "0.20.0"
