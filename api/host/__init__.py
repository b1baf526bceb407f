"""The host, the fifth role: `run.run` starts and watches the other roles of one machine, as a `HostSpec` says."""
