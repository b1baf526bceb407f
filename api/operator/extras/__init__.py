"""Extra processes, which an API process of `trilith server` starts under load and ends at rest.

* Only the **first** process listens. It passes each new connection of the object port to the process with the fewest
  active connections. So no queue of connections ends with an extra process.
* A process sheds a connection by `Connection: close` in a complete response. That works with TLS, and fails no request.
* An extra process that is not needed **retires**: it gets no connections, sheds all, and ends after its last one.
* All processes are one node, with one name, one log and one configuration. Only the first process reports to the
  cluster, and its metrics include the extra processes.
* The extra processes stop with the first process, also if that is killed.
"""
