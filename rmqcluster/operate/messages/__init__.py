"""The work behind `rmqcluster messages`: peeks at, moves, exports and imports the messages of a queue in any vhost."""
