"""The imperative shell around the pure core: observe, decide, act."""
