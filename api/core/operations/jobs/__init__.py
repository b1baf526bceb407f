"""Jobs that restore, clone or rename many keys: who may start them, and which steps they take."""
