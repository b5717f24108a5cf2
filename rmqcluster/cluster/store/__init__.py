"""Redis, and nothing else: keys, records as JSON, atomic steps. The only package that imports redis."""
