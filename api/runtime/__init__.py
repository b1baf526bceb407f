"""What every process needs to serve and to call HTTP, and to run background work. It knows nothing about objects."""
