"""Recognises a hold by its text, for the survey of an older image. Pure."""

from rmqcluster.cluster.core.remarks import Hold, HoldKind


def hold(text: str) -> Hold:
    return Hold(text, kind=HoldKind.FORGOTTEN if text.startswith("FORGOTTEN") else HoldKind.OTHER)
