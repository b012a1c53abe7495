#!/usr/bin/env python3
"""Prints each failed test of a JUnit report with the beginning of its message: failures.py REPORT."""

import sys
import textwrap
from pathlib import Path
from xml.etree import ElementTree as ET

report = Path(sys.argv[1])
if not report.exists():
    sys.exit(f"The tests of the crates have left no report in {report}.")
for test in ET.parse(report).iter("testcase"):
    for failure in (*test.findall("failure"), *test.findall("error")):
        message = textwrap.shorten(failure.text or failure.get("type", ""), 400)
        print(f"Failed: {test.get('classname')} {test.get('name')}: {message}")
