"""What applications do to the brokers, and the warnings about it, as records."""
