"""Everything that deals with a RabbitMQ broker: its configuration, process, files, management API and tools.

Nothing in this package uses Redis.
"""
