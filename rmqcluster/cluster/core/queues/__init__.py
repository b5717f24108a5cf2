"""Queues and their replicas: what inspections found, and what follows from it."""
