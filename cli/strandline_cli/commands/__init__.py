"""The options and the output of each command. `main` imports a module when one of its commands is called."""
