"""Reaches the brokers and the task database of a running cluster, and reads what a backup holds."""
