"""Extra API processes, which the API process of `trilith server` starts under load and stops when it is idle.

* Only the **first** process listens. It passes each new connection of the object port to the process with the fewest
  active connections. So no accept queue is lost when an extra process exits.
* A process sheds a connection by sending `Connection: close` in a complete response. That works with TLS, and fails no
  request.
* An extra process that is not needed **retires**: it receives no new connections, sheds all that it has, and exits
  after the last one has closed.
* All processes are one node, with one name, one log and one configuration. Only the first process reports to the
  cluster, and its metrics include the extra processes.
* Each process has all limits for itself, because they protect its memory and its file descriptors.
* The extra processes stop with the first process, even if the first process is killed.
"""
