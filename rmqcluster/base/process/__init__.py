"""Operating-system processes: children, signals, locks, privileges. Knows nothing about RabbitMQ or Redis."""
