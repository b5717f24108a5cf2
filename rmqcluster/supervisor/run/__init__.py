"""The entry points that assemble and start a member's supervisor, its notifications, and `rmqcluster monitor`."""
