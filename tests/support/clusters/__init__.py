"""Real clusters on this machine: demos, network namespaces and plain hosts."""
