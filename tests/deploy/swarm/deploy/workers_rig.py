"""Gives a stack's workers their secrets."""


def with_secrets(place, **values):
    (place / "keys").mkdir(exist_ok=True)
    for name, value in values.items():
        (place / "keys" / name).write_text(value)
    return place
