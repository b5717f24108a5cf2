"""Names that a release offered, and that the product no longer uses.

Programs still import each from the module that released it; `RETIRED` in `_moved.py` lists those modules. A file here
is loaded only when one of its names is asked for.
"""
