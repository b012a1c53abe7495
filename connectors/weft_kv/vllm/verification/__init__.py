"""Decides which stored blocks the engine computes again, to compare them. Runs in the engine core; the ranks do the comparing.

It plugs into the scheduler's half by the protocols of ``scheduler.paths``.
"""
