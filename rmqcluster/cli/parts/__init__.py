"""The commands `shell`, `show` and `ui`, which reach one *part* of a cluster: RabbitMQ, Redis or PostgreSQL."""
