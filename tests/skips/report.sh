#!/bin/sh
# Names the tests that were skipped: report.sh FILE
# FILE has a line for each, with its name, a blank, and the reason. Where CI is set, those not in listed.txt are an error.
set -eu
awk -v strict="${CI:-}" '
    NR == FNR { if (NF && $1 !~ /^#/) listed[$1]; next }
    {
        is_listed = 0
        for (name in listed) if (index($1, name) == 1) is_listed = 1
        print "skipped" (is_listed ? "" : ", and not in tests/skips/listed.txt") ": " $0
        skipped++
        unlisted += !is_listed
    }
    END { print "Tests skipped for lack of a prerequisite: " skipped + 0; exit (strict != "" && unlisted > 0) }
' "$(dirname "$0")/listed.txt" "$1"
