"""Live tracing of the requests of all API processes, for `trilith trace` and the console.

A reader announces its filter in the relay (`api.core.data.relay`) each time that it fetches a page. The status of the
chunk daemons then wakes every API process, which sends its matching requests to the relay until the announcements stop.
"""
