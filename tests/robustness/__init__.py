"""Scenarios for any kind of cluster: one driver, one source of traffic, one list of faults, one validator."""
