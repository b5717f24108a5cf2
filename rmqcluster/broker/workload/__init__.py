"""Samples what applications do to the brokers."""
