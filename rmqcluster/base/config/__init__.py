"""Settings and secrets: their names, sources and allowed values.

`table.py` lists the settings, `sources.py` reads them, and `load.py` turns them into the records of `settings.py`.
"""
