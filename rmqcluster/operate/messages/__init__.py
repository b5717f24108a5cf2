"""Looks at, moves, exports and imports the messages of any queue."""
