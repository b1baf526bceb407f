"""Live tracing of the requests of all API processes, for `trilith trace` and the console.

One chunk daemon acts as a message relay (`api.core.data.relay`). Each time that a trace client (a reader) fetches a
page, it announces its filter there. The status of the chunk daemons then notifies every API process, which sends its
matching requests to the relay until the announcements stop.
"""
