"""Downloads of several objects and folders as one zip file."""
