"""The HTML status page that supervisors and `rmqcluster monitor` serve. `document.py` assembles it from the rest."""
