"""Samples what applications do to the brokers, for the workload warnings of `status`."""
