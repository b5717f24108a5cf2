"""`rmqcluster swarm …`."""
