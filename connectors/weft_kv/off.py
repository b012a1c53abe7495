"""Says that weft is off at an engine, and why: in the engine's log, and to the node, which shows it to operators."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from weft_kv.settings import Settings

if TYPE_CHECKING:
    import logging
    from collections.abc import Mapping, Sequence


def report(
    logger: logging.Logger,
    extra: Mapping[str, Any],
    reason: str,
    error: BaseException | None = None,
    *,
    models: Sequence[str] = (),
    data_rank: int | None = None,
) -> None:
    """Report that this engine runs without weft. Routers go on sending it requests for ``models``.

    ``extra``: settings of the connector, of which some may be wrong.
    """
    logger.error("weft is off, and the engine runs without it: %s", reason, exc_info=error)
    try:
        # Its library may be what is missing.
        from weft_kv._native import report_off  # noqa: PLC0415
        from weft_kv.attachment import endpoint_of, url_of  # noqa: PLC0415

        settings = Settings.read({name: str(extra[name]) for name in ("socket", "endpoint", "url") if name in extra})
        names = list(dict.fromkeys([*models, *filter(None, [extra.get("model")])]))
        report_off(settings.socket, endpoint_of(settings, data_rank), reason, url=url_of(settings, data_rank), models=names)
    except Exception as another:
        logger.warning("weft: operators are not told of this by the node: %s", another)
