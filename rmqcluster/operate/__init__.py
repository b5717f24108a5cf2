"""What the commands read from a running cluster and ask of it, without parsing or printing."""
