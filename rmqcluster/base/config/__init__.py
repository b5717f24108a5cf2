"""Settings: their sources, names and allowed values."""
