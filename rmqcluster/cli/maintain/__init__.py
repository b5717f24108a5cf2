"""Commands that maintain and repair a running cluster."""
