"""Small volumes of MinIO, for the tests that read MinIO's folders.

A real MinIO has written each archive, and `make.py` has filled it. An archive has the drives `d1`, `d2` and so on, and
`facts.json` with what that MinIO showed to clients.
"""
