"""`shell`, `show` and `ui`: single parts of a cluster."""
