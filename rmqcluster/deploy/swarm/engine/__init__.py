"""Talks to Docker's API about nodes, services, configs and containers."""
