"""The import paths, names and keywords of earlier releases, for other people's programs.

An import hook (`aliases.py`) adds them to each module after it loads. `tables.py` lists moves and
renames, and the other modules here adapt interfaces that changed their shape. mdcluster itself
uses only `json_keys.py`: its commands remove the hook, and its tests set `MDCLUSTER_COMPAT=off`.
"""
