#!/usr/bin/env python3
"""Tests routers without the other parts of weft, as at the beginning of the chart's README: with the Role from the chart, they watch the
Service of plain engines while these are scaled up and down under load. No request may fail.

    tests/kubernetes/alone.py [--image IMAGE]

Needs kubectl with a cluster, such as that of run.py.
"""

import sys

from release import NAMESPACE, Load, Release, apply, arguments, metric, pods, rolled_out
from rolling import VALUES, Scenario
from up import await_that, kubectl

ALONE = {
    "metadata": {"enabled": False}, "node": {"enabled": False},
    "router": VALUES["router"] | {"kubernetes": [{"selector": "kubernetes.io/service-name=engine"}]},
}


def scale(engines: int) -> None:
    kubectl("scale", "-n", NAMESPACE, "deployment/engine", f"--replicas={engines}")
    rolled_out("deployment/engine")
    for router in pods("router"):
        await_that(f"{router} knows {engines} engines", lambda router=router: metric(router, 'weft_router_endpoints{state="healthy"}') == engines)


def main() -> None:
    args = arguments(__doc__).parse_args()
    try:
        with Release(args.image, ALONE) as release:
            service = {"selector": {"app": "engine"}, "ports": [{"port": 8000}]}
            apply({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "engine"}, "spec": service})
            release.start_engines("Deployment", socket=False)
            scale(1)
            scenario = Scenario(Load.generated(args.image, requests=2000, span=600))
            scenario.phase("three engines", lambda: scale(3))
            scenario.phase("two engines", lambda: scale(2))
    except (RuntimeError, OSError) as error:
        sys.exit(f"alone.py: {error}")


if __name__ == "__main__":
    main()
