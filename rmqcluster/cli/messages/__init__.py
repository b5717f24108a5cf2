"""`rmqcluster messages …`."""
