"""Decides the warnings about applications from a series of samples. Pure."""
