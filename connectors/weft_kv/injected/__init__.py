"""Turns weft on in an engine whose command says nothing of it, if its pod asks for that (``weft inject``).

The engines' plugins change the arguments once these are parsed, so it does not matter whether they came from a shell, a
variable or a file. Whatever is in weft's way, the engine starts without it, and says why.
"""
