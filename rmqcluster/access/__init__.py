"""How a command or a service reaches a running cluster: its settings, Redis, and a broker that answers."""
