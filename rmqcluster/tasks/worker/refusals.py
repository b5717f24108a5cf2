"""The exceptions with which a slot refuses to start a task."""


class NotAllowed(Exception):
    """This worker refuses to run the task, which counts as a failed try."""


class NotHere(NotAllowed):
    """This worker lacks something that the task needs, so the task is to run again without using up a try.

    Another worker may have it, because a new image reaches the workers one after the other. The scheduler treats this
    as a postponement, so it does use up a try once the task has been postponed too often.
    """
