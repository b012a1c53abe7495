"""The last result of each check, in a file that outlasts a run."""

import enum
import json
import re
from pathlib import Path
from typing import NamedTuple

MISSED_GOALS = re.compile(r"^(?:weft: )?missed goals: (.*)$", re.MULTILINE)
OTHER_ERROR = re.compile(r"^weft: (?!missed goals: )|^Traceback |^error[:\[]", re.MULTILINE)


class Verdict(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    IMPOSSIBLE = "cannot run here"


class Result(NamedTuple):
    verdict: Verdict
    commit: str
    seconds: float
    remark: str


def judge(status: int, output: str) -> tuple[Verdict, str]:
    """A benchmark that has only missed goals of speed has passed."""
    if status == 0:
        return Verdict.PASSED, ""
    if (missed := MISSED_GOALS.findall(output)) and not OTHER_ERROR.search(output):
        return Verdict.PASSED, f"missed goals: {', '.join(missed)}"
    return Verdict.FAILED, ""


class Results:
    def __init__(self, folder: Path):
        self._file = folder / "results.json"
        self.by_name = self._read()

    def _read(self) -> dict[str, Result]:
        try:
            stored = json.loads(self._file.read_text()) if self._file.exists() else {}
            return {name: Result(Verdict(verdict), *others) for name, (verdict, *others) in stored.items()}
        except (ValueError, TypeError, AttributeError) as error:
            raise SystemExit(f"{self._file} is damaged ({error}): delete it to run all checks again") from None

    def has_passed(self, name: str, commit: str) -> bool:
        return name in self.by_name and self.by_name[name][:2] == (Verdict.PASSED, commit)

    def add(self, name: str, result: Result) -> None:
        # Another run may have added results meanwhile.
        self.by_name = self._read() | {name: result}
        written = self._file.with_suffix(".next")
        written.write_text(json.dumps(self.by_name, indent=1))
        written.replace(self._file)

    def table(self, names: list[str]) -> str:
        lines = ["| check | result | commit | minutes | |", "|---|---|---|--:|---|"]
        for name in names:
            if result := self.by_name.get(name):
                remark = result.remark.replace("|", "\\|")
                lines.append(f"| {name} | {result.verdict} | {result.commit} | {result.seconds / 60:.0f} | {remark} |")
            else:
                lines.append(f"| {name} | not run | | | |")
        return "\n".join(lines)
