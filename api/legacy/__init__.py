"""The module paths that processes of earlier releases start with `python -m`.

An upgrade replaces the files while a supervisor, a steward or an API process of the earlier release still runs. Such a
process starts its tasks by the paths of its own release, such as `api.backup`. This folder is part of `api.__path__`,
so those paths lead to the stubs here, and each stub runs the module that does the task in this release.
"""
