#!/usr/bin/env python3
"""Generates files from values.yaml: the strict JSON schema, the table in the chart's README, and the defaults of the values that
the first release lacks, which `helm upgrade --reuse-values` leaves out.

Every value has a comment above it and a default, which sets its type; OVERRIDES has what a default cannot express. A value that is not
in values.yaml is refused by the schema at every level, except inside OPEN: objects that Kubernetes or weft itself checks. So is an empty
section, such as `router:` with nothing below it: Helm takes it for `null`, which removes the defaults.

    tests/chart/generate.py [--check]
"""

import argparse
import json
import pathlib
import re
import sys

import yaml

CHART = pathlib.Path(__file__).resolve().parents[2] / "charts/weft"
FIRST_VALUES = yaml.safe_load((CHART.parents[1] / "tests/upgrade/88fda913/values.yaml").read_text())

SIZE = {"type": "string", "pattern": "^[1-9][0-9]*(Mi|Gi|Ti)B?$"}
SIZE_OR_SHARE = {"type": "string", "pattern": "^([1-9][0-9]*(Mi|Gi|Ti)B?|[1-9][0-9]?%)$"}
SIZE_OR_NONE = {"type": "string", "pattern": "^([1-9][0-9]*(Mi|Gi|Ti)B?)?$"}
LEVEL = "([oO][fF][fF]|[eE][rR][rR][oO][rR]|[wW][aA][rR][nN]|[iI][nN][fF][oO]|[dD][eE][bB][uU][gG]|[tT][rR][aA][cC][eE]|[0-5])"
TEXTS = {"type": "object", "additionalProperties": {"type": "string"}}
SETTINGS = TEXTS | {"propertyNames": {"pattern": "^[A-Za-z0-9_-]+([.][A-Za-z0-9_-]+)*$"}}
OBJECTS = {"type": "array", "items": {"type": "object"}}
OPEN_OBJECT = {"type": "object"}
QUANTITY = {"type": ["string", "integer"], "pattern": "^[0-9]+([.][0-9]+)?(m|[kMGTPE]i?)?$"}
PORT = {"type": "integer", "minimum": 1, "maximum": 65535}
MODEL = {
    "type": "object",
    "properties": {
        "name": {"type": "string", "minLength": 1},
        "repository": {"type": "string", "minLength": 1},
        "path": {"type": "string"},
        "volume": OPEN_OBJECT,
    },
    "required": ["name"],
    "additionalProperties": False,
}
ENDPOINT = {
    "type": "object",
    "properties": {
        "id": {"type": "string", "minLength": 1},
        "url": {"type": "string", "pattern": "^https?://"},
    },
    "required": ["id", "url"],
    "additionalProperties": {"type": ["string", "boolean", "integer", "array", "object"]},
}
KUBERNETES = {
    "type": "object",
    "properties": {"selector": {"type": "string", "minLength": 1}, "namespace": {"type": "string", "minLength": 1}},
    "required": ["selector"],
    "additionalProperties": {"type": ["string", "boolean", "integer", "array", "object"]},
}

OVERRIDES = {
    "cluster": {"type": "string", "pattern": "^[A-Za-z0-9._-]{1,63}$"},
    "ipFamily": {"enum": ["IPv4", "IPv6"]},
    "image.digest": {"type": "string", "pattern": "^(sha256:[0-9a-f]{64})?$"},
    "image.pullPolicy": {"enum": ["Always", "IfNotPresent", "Never"]},
    "imagePullSecrets": OBJECTS,
    "engines.namespaces": {"type": "array", "items": {"type": "string", "pattern": "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"}, "uniqueItems": True},
    "engines.settings": OPEN_OBJECT,
    "engines.drainSeconds": {"type": "integer", "minimum": 1},
    "injector.replicas": {"type": "integer", "minimum": 1},
    "serviceAccount.annotations": TEXTS,
    "log.level": {"type": "string", "pattern": f"^(([^,=]+=)?{LEVEL}(,([^,=]+=)?{LEVEL})*)?$"},
    "log.format": {"enum": ["json", "text"]},
    "tls.mode": {"enum": ["selfSigned", "certManager", "existingSecret"]},
    "tls.days": {"type": "integer", "minimum": 1, "maximum": 3650},
    "metadata.members": {"type": "integer", "minimum": 1},
    "metadata.blocksMax": {"type": ["string", "integer"], "pattern": "^[1-9][0-9]*$", "minimum": 1},
    "metadata.persistence.size": QUANTITY,
    "metadata.settings": SETTINGS,
    "metadata.spread": {"enum": ["required", "preferred", "none"]},
    "externalMetadata": {"type": "array", "items": {"type": "string", "pattern": "^.+:[0-9]+$"}},
    "node.hostMemory": SIZE_OR_SHARE,
    "node.pools": {"type": "object", "additionalProperties": SIZE_OR_SHARE, "propertyNames": {"pattern": "^[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$"}},
    "node.poolLabel": {"type": "string", "minLength": 1},
    "node.overhead": SIZE_OR_NONE,
    "node.disk.path": {"type": ["string", "array"], "pattern": "^(/.+)?$", "items": {"type": "string", "pattern": "^/."}, "uniqueItems": True},
    "node.disk.size": SIZE_OR_NONE,
    "node.disk.admission": {"enum": ["likeliest", "seen_twice", "all"]},
    "node.disk.writeBudget": SIZE_OR_NONE,
    "node.object.url": {"type": "string", "pattern": "^((s3|gs|az)://.+)?$"},
    "node.object.size": SIZE_OR_NONE,
    "node.network.secondary": {"type": "array", "items": {"type": "string", "pattern": "^([a-z0-9-]+/)?[a-z0-9.-]+$"}},
    "node.network.rails": {"type": "array", "items": {"type": "string", "pattern": "^[A-Za-z0-9._:/-]+$"}},
    "node.rdma.resources": {"type": "object", "additionalProperties": QUANTITY},
    "node.rdma.devices": {"type": "array", "items": {"type": "string", "minLength": 1}},
    "networkPolicy.hosts": {"type": "array", "items": {"type": "string", "pattern": "^[0-9a-fA-F.:]+/[0-9]+$"}},
    "node.drainSeconds": {"type": "integer", "minimum": 0},
    "node.maxUnavailable": {"type": ["integer", "string"], "minimum": 1, "pattern": "^([1-9][0-9]?|100)%$"},
    "node.cpu": QUANTITY,
    "node.socketDir": {"type": "string", "pattern": "^/."},
    "node.stateDir": {"type": "string", "pattern": "^/."},
    "node.allowUids": {"type": "array", "items": {"type": "integer", "minimum": 1}},
    "node.seLinuxOptions": TEXTS | {"propertyNames": {"enum": ["user", "role", "type", "level"]}},
    "node.labels": TEXTS,
    "node.settings": SETTINGS,
    "node.nodeSelector": {"type": ["object", "null"], "additionalProperties": {"type": "string"}},
    "router.replicas": {"type": "integer", "minimum": 1},
    "router.models": {"type": "array", "items": MODEL},
    "router.endpoints": {"type": "array", "items": ENDPOINT},
    "router.kubernetes": {"type": "array", "items": KUBERNETES},
    "router.indexMemory": SIZE,
    "router.settings": SETTINGS,
    "router.lameDuckSeconds": {"type": "integer", "minimum": 1},
    "router.drainSeconds": {"type": "integer", "minimum": 1},
    "router.traces.collector": {"type": "string", "pattern": "^(http://.+)?$"},
    "router.traces.percent": {"type": "number", "minimum": 0, "maximum": 100},
    "router.autoscaling.minReplicas": {"type": "integer", "minimum": 1},
    "router.autoscaling.maxReplicas": {"type": "integer", "minimum": 1},
    "router.autoscaling.targetCPU": {"type": "integer", "minimum": 1},
    "router.autoscaling.keda.prometheus": {"type": "string", "pattern": "^(https?://.+)?$"},
    "router.autoscaling.keda.requestsPerRouter": {"type": "integer", "minimum": 1},
    "router.service.type": {"enum": ["ClusterIP", "NodePort", "LoadBalancer"]},
    "router.service.annotations": TEXTS,
    "router.httpRoute.parentRefs": OBJECTS,
    "router.endpointPicker.gateways": OBJECTS,
    "router.endpointPicker.engineLabels": TEXTS,
    "router.endpointPicker.enginePort": PORT | {"type": ["integer", "array"], "items": PORT, "minItems": 1, "maxItems": 8, "uniqueItems": True},
    "router.endpointPicker.failureMode": {"enum": ["FailOpen", "FailClose"]},
    "router.httpRoute.hostnames": {"type": "array", "items": {"type": "string"}},
    "networkPolicy.clients": OBJECTS,
    "networkPolicy.monitoring": OBJECTS,
    "monitoring.podMonitor.labels": TEXTS,
    "monitoring.podMonitor.interval": {"type": "string", "pattern": "^[0-9]+(ms|s|m)$"},
    "monitoring.rules.labels": TEXTS,
    "monitoring.dashboards.labels": TEXTS,
    "monitoring.dashboards.annotations": TEXTS,
}
# By the last part of their path, wherever they are.
OPEN = {
    "resources": OPEN_OBJECT,
    "affinity": OPEN_OBJECT,
    "tolerations": OBJECTS,
    "nodeSelector": TEXTS,
    "podAnnotations": TEXTS,
    "podLabels": TEXTS,
}
TYPES = {bool: "boolean", int: "integer", str: "string", list: "array"}


def comments(text: str) -> dict[str, str]:
    """Returns the comment above each key, by the key's dotted path."""
    found, path, pending = {}, [], []
    for line in text.splitlines():
        if match := re.match(r"^( *)# (.*)$", line):
            pending.append(match[2])
            continue
        if match := re.match(r"^( *)([A-Za-z]\w*):", line):
            depth = len(match[1]) // 2
            path = path[:depth] + [match[2]]
            if pending:
                found[".".join(path)] = " ".join(pending)
        pending = []
    return found


def schema(values: dict, notes: dict[str, str], prefix: str = "") -> dict:
    properties, sections = {}, []
    for key, value in values.items():
        path = prefix + key
        fragment = OVERRIDES.get(path) or OPEN.get(key)
        if fragment is None and isinstance(value, dict):
            fragment = schema(value, notes, path + ".")
            if path in paths(FIRST_VALUES):
                sections.append(key)
        elif fragment is None:
            fragment = {"type": TYPES[type(value)]}
        properties[key] = ({"description": notes[path]} if path in notes else {}) | fragment
    required = {"required": sections} if sections else {}
    return {"type": "object", "properties": properties, "additionalProperties": False} | required


def rows(values: dict, notes: dict[str, str], prefix: str = "") -> list[str]:
    lines = []
    for key, value in values.items():
        path = prefix + key
        leaf = path in OVERRIDES or key in OPEN or not isinstance(value, dict)
        if path in notes or leaf:
            default = f"`{json.dumps(value)}`" if leaf else ""
            lines.append(f"| `{path}` | {notes.get(path, '')} | {default} |")
        if not leaf:
            lines += rows(value, notes, path + ".")
    return lines


def added(values: dict, first: dict) -> dict:
    """Returns the values that the first release lacks."""
    found = {}
    for key, value in values.items():
        if key not in first:
            found[key] = value
        elif isinstance(value, dict) and key not in OPEN and (below := added(value, first[key])):
            found[key] = below
    return found


def outputs() -> dict[pathlib.Path, str]:
    text = (CHART / "values.yaml").read_text()
    values, notes = yaml.safe_load(text), comments(text)
    stray = (set(OVERRIDES) | set(notes)) - set(paths(values))
    if stray:
        sys.exit(f"generate.py: no such value in values.yaml: {', '.join(sorted(stray))}")
    document = {"$schema": "https://json-schema.org/draft/2020-12/schema", "title": "Values of the weft chart"}
    document |= schema(values, notes)
    # Helm adds this value to every chart.
    document["properties"]["global"] = {"type": "object"}
    table = "\n".join(["| value | meaning | default |", "|---|---|---|", *rows(values, notes)])
    readme = (CHART / "README.md").read_text()
    head, _, _ = readme.partition("<!-- values -->")
    return {
        CHART / "values.schema.json": json.dumps(document, indent=2, ensure_ascii=False) + "\n",
        CHART / "files/added-values.json": json.dumps(added(values, FIRST_VALUES), indent=2) + "\n",
        CHART / "README.md": f"{head}<!-- values -->\n\n{table}\n",
    }


def paths(values: dict, prefix: str = ""):
    for key, value in values.items():
        yield prefix + key
        if isinstance(value, dict):
            yield from paths(value, prefix + key + ".")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is out of date")
    args = parser.parse_args()
    behind = [path for path, text in outputs().items() if not path.exists() or path.read_text() != text]
    if args.check and behind:
        sys.exit(f"behind values.yaml: {', '.join(path.name for path in behind)}; run tests/chart/generate.py")
    for path in behind:
        path.write_text(outputs()[path])


if __name__ == "__main__":
    main()
