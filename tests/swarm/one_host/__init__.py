"""The stack on a Swarm of one host. It is deployed once for all these modules, and each test leaves it whole."""
