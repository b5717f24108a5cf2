"""The records that backups are made of. Nothing here reads a clock, a file or the network."""
