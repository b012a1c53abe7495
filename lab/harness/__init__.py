"""Starts, watches and stops the processes of tests and of `lab/real`. It needs only Linux and Python's standard library."""
