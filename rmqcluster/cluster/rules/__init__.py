"""What a supervisor decides in each tick, as numbered rules with conditions, actions and a reason. All of it is
pure.

`engine.py` defines a rule, and `tables.py` collects the rules of the other files. The names of conditions and outcomes
are shown to users, by `explain` and in `docs/rules.md`.
"""
