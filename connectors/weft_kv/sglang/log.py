"""The connector's logger. It is under SGLang's, so that it is seen where SGLang's own messages are."""

import logging

logger = logging.getLogger("sglang.srt.weft")
