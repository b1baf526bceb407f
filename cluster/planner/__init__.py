"""Plans the layout of a `trilith server`: which drives store objects and metadata, and with which redundancy. Does no
I/O."""
