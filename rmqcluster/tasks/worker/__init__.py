"""A fog node: runs tasks that the scheduler offers through RabbitMQ, within limits. Needs no database."""
