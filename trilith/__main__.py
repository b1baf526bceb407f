"""`python -m trilith` runs the `trilith` command."""

from trilith import main

if __name__ == "__main__":
    main()
