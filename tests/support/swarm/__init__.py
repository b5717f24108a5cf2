"""Real Swarms in network namespaces, with their images and stacks."""
