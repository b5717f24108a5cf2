"""Why a slot does not start a task."""


class NotAllowed(Exception):
    """This worker does not run it."""


class NotHere(NotAllowed):
    """Another worker may have it: a new image comes to one after the other."""
