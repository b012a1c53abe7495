"""The error that turns weft off without a traceback."""


class UnsupportedError(Exception):
    """Weft cannot serve an engine with this configuration; the message says what it would take."""
