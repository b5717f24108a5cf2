"""Reads the events of the history as incidents, in an operator's words. Pure."""
