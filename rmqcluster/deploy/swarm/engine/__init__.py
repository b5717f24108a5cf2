"""Docker's API: nodes, services, configs and containers."""
