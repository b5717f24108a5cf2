"""The commands' work on a stack, and their older spellings `rmqcluster swarm VERB`."""
