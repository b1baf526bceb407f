"""Jobs that restore, clone or rename many keys: their authorization and the planning of their steps."""
