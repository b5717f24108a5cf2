"""RabbitMQ's definitions as data: the operator's file, its checks, and the state that it asks for."""
