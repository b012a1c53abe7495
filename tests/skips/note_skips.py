"""A plugin of pytest that notes skipped tests in the file `SKIPS`, for report.sh."""

import os


def pytest_runtest_logreport(report):
    if report.skipped and not hasattr(report, "wasxfail") and (skips := os.environ.get("SKIPS")):
        with open(skips, "a") as file:  # noqa: PTH123
            print(report.nodeid, report.longrepr[2].removeprefix("Skipped: "), file=file)
