"""Administers a running cluster: its management API, provisioning and adoption."""
