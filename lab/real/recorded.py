"""Sessions from a trace in Mooncake's format, with the further fields `session_id` and, optionally, `think_ms`."""

import gzip
import json
import math
import sys
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import zstandard

from traffic import Turn, tokens

BLOCK_TOKENS = 512
"""Tokens that one of `hash_ids` stands for."""
EXPECTED = "expected a JSON object in each line, with session_id, input_length, output_length and hash_ids"


@dataclass(frozen=True)
class _Row:
    number: int
    blocks: list[object]
    input_tokens: int
    output_tokens: int
    pause_seconds: float

    def turn(self, shrink: int) -> Turn:
        length = max(1, math.ceil(self.input_tokens / shrink))
        prompt = [token for block in self.blocks for token in tokens(block, BLOCK_TOKENS // shrink)][:length]
        prompt += tokens(("end", self.number), length - len(prompt))
        return Turn(prompt, max(1, math.ceil(self.output_tokens / shrink)), self.pause_seconds)


def sessions(file: Path, shrink: int) -> Iterator[Iterator[Turn]]:
    """Return the sessions in the order of their first rows, with lengths that are divided by `shrink`."""
    rows: defaultdict[str, list[_Row]] = defaultdict(list)
    for number, line in _lines(file):
        try:
            row = json.loads(line)
            lengths = int(row["input_length"]), int(row["output_length"])
            rows[str(row["session_id"])].append(_Row(number, [*row["hash_ids"]], *lengths, float(row.get("think_ms") or 0) / 1e3))
        except KeyError as error:
            sys.exit(f"{file}, line {number}, has no {error}: {EXPECTED}")
        except (ValueError, TypeError, OverflowError) as error:
            sys.exit(f"{file}, line {number}: {error}; {EXPECTED}")
    return ((row.turn(shrink) for row in session) for session in rows.values())


def _lines(file: Path) -> Iterator[tuple[int, str]]:
    opener = {".zst": zstandard.open, ".gz": gzip.open}.get(file.suffix.lower(), open)
    try:
        with opener(file, "rt", encoding="utf-8-sig") as text:
            yield from ((number, line) for number, line in enumerate(text, 1) if line.strip())
    except (OSError, EOFError, UnicodeError, zstandard.ZstdError) as error:
        sys.exit(f"cannot read {file}: {error}; expected UTF-8, or that as .gz or .zst")
