"""Creates and changes a cluster, as a stack on Docker Swarm or as a demo on this machine."""
