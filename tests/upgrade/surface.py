"""What users write against: a line for each metric, HTTP answer, field of JSON, and name of `weft_kv`. A later release may have more lines,
but has to have these."""

import ast
import json
import pathlib
import re

from cluster import Answer, Cluster, request
from stored import Stored

# Operators' commands that print JSON, in the order in which they run. Words in capitals are replaced.
COMMANDS = [
    "status", "metadata status", "metadata list", "metadata audit", "certs revoked", "pins", "node inspect node-1",
    "tenant list", "tenant show acme", "tenant key list acme", "tenant group list", "tenant group show docs",
    "lookup PROMPT", "explain REQUEST --router ROUTER", "top --once --router ROUTER", "doctor --router ROUTER",
    "doctor --offline", "admin-key ann", "tenant key make acme", "tenant add new", "tenant set-quota new host=1GiB", "tenant set-weight new 70",
    "tenant set-lease-blocks new 100", "tenant key add new first", "tenant key remove new first --yes", "tenant group add few",
    "tenant group join few new", "tenant group publish few manual PROMPT", "tenant group unpublish few manual --yes",
    "tenant group leave few new", "tenant group remove few --yes", "tenant remove new --yes",
    "pin --tenant acme --for 1h PROMPT", "repin 2 --for 2h", "unpin 2 --yes", "push --to node-2 PROMPT",
    "certs revoke certs/router-router-1.pem --reason lost --yes", "certs reinstate certs/router-router-1.pem",
    "clear --tenant umbrella --force --yes", "clear --node node-2 --yes", "metadata backup again.weft",
    "drain node-2 --yes", "metadata endpoint remove engine-2 --yes",
]
# Requests of clients to a router, with an API key.
REQUESTS = [
    "GET /health", "GET /v1/models", "GET /v1/models/probe", "POST /v1/chat/completions", "POST /v1/completions",
    "POST /v1/messages", "POST /v1/messages/count_tokens", "POST /v1/responses", "GET /v1/responses/1", "DELETE /v1/responses/1",
    "POST /v1/responses/1/cancel", "POST /v1/embeddings", "POST /v1/rerank", "POST /v1/score", "POST /v1/audio/transcriptions",
    "POST /generate", "POST /tokenize", "POST /detokenize", "POST /rerank", "POST /v2/rerank", "POST /score", "POST /classify",
    "POST /pooling",
]
# Pages of all admin ports, and those that only routers have. `weft explain` and `weft top` print the fields of the latter.
PAGES = ["/live", "/ready", "/metrics", "/log-level", "/state"]
ROUTER_PAGES = ["/started", "/", "/console/state", "/explain/REQUEST"]
# Files of `weft_kv` with names that its users write.
MODULES = ["__init__.py", "_native.pyi", "settings.py", "lmcache.py", "vllm/__init__.py", "vllm/tier.py", "sglang/__init__.py"]


def of_sources(sources: pathlib.Path) -> set[str]:
    """Metrics, as the documentation lists them, and names of `weft_kv`."""
    lines, role = set(), ""
    for line in (sources / "docs/metrics.md").read_text().splitlines():
        if line.startswith("## weft "):
            role = line.split()[2]
        if row := re.match(r"\| `(\w+)` \| (\w+) \| (.*?) \|", line):
            lines.add(f"metric of {role}: {row[1]} {row[2]}")
            lines |= {f"metric of {role}: {row[1]} {label}" for label in re.findall(r"`\w+`", row[3])}
    for file in MODULES:
        text = (sources / "connectors/weft_kv" / file).read_text()
        module = ".".join(["weft_kv", *pathlib.Path(file).with_suffix("").parts]).removesuffix(".__init__")
        body = ast.parse(text).body
        public = [name for node in body for name in exported(node)]
        found = [*public, *(name for name in names(body) if not public or re.split(r"[.(]", name)[0] in public)]
        # Of the connectors, users only write the class: its methods are what engines call.
        lines |= {f"python: {module}.{name}" for name in found if "/" not in file or name.isidentifier()}
    return lines


def exported(node: ast.stmt) -> list[str]:
    """Names in `__all__`, if this defines it."""
    is_all = isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name) and node.targets[0].id == "__all__"
    return ast.literal_eval(node.value) if is_all else []


def names(body: list[ast.stmt]):
    """Public names of a module or class, with those inside."""
    for node in body:
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            yield node.target.id
        elif isinstance(node, ast.ImportFrom):
            yield from (name.asname or name.name for name in node.names if (node.module or "").startswith("weft_kv"))
        elif isinstance(node, ast.ClassDef) and not node.name.startswith("_"):
            yield node.name
            yield from (f"{node.name}.{name}" for name in names(node.body))
        elif isinstance(node, ast.FunctionDef) and (node.name == "__new__" or not node.name.startswith("_")):
            yield node.name
            arguments = [*node.args.posonlyargs, *node.args.args, *node.args.kwonlyargs]
            yield from (f"{node.name}({argument.arg})" for argument in arguments if argument.arg not in ("self", "cls"))


def of_answers(cluster: Cluster, weft: str, stored: Stored) -> set[str]:
    """Fields of what operators' commands and HTTP ports answer. Changes what is stored."""
    lines, key, router = set(), stored.known["keys"]["acme"], cluster.routers[0]
    asked = {"model": "probe", "max_tokens": 1, "prompt": "Hello", "messages": [{"role": "user", "content": "Hello"}]}
    identity = request(cluster.ip(router), 8080, "POST", "/v1/completions", asked, key).headers["x-weft-request-id"]
    for line in REQUESTS:
        method, path = line.split()
        answer = request(cluster.ip(router), 8080, method, path, asked if method == "POST" else None, key)
        lines |= described(f"{line} at a router", answer)
    for name in [cluster.members[0], cluster.nodes[0], router]:
        for path in PAGES:
            lines |= described(f"GET {path} at the admin port of a {name.partition('-')[0]}", cluster.get(name, path))
    for path in ROUTER_PAGES:
        answer = cluster.get(router, path.replace("REQUEST", identity))
        lines.add(f"GET {path} at the admin port of a router: status {answer.status}")
    prompt = stored.named(stored.known["prompts"]["node-1"][0])
    words = {"PROMPT": prompt, "REQUEST": [identity], "ROUTER": [f"{cluster.ip(router)}:7421"]}
    for command in COMMANDS:
        arguments = [argument for word in command.split() for argument in words.get(word, [word])]
        done = cluster.call(weft, *arguments, "--json")
        if not command.startswith("doctor"):  # It also judges the host.
            lines.add(f"weft {command} --json: exit code {done.returncode}")
        lines |= {f"weft {command} --json: {field}" for field in fields(json.loads(done.stdout or "null"))}
    return lines


def described(what: str, answer: Answer) -> set[str]:
    """Status, own headers and JSON fields of an HTTP answer."""
    found = {f"status {answer.status}", *(f"header {name}" for name in answer.headers if name.startswith("x-weft-"))}
    if answer.headers.get("content-type", "").startswith("application/json"):
        found |= set(fields(json.loads(answer.text)))
    return {f"{what}: {one}" for one in found}


def fields(value, place: str = ""):
    """Each place in a JSON value, with its type. What is null may be anything."""
    kinds = {dict: "object", list: "list", str: "text", bool: "boolean", int: "number", float: "number"}
    if value is None:
        return
    yield f"{place or 'answer'} is {'an' if type(value) is dict else 'a'} {kinds[type(value)]}"
    inside = value.items() if isinstance(value, dict) else [("[]", one) for one in value] if isinstance(value, list) else []
    for name, one in inside:
        dot = "." if place and name != "[]" else ""
        key = "VERSION" if place == "versions" else "NUMBER" if name.isdigit() else name
        yield from fields(one, f"{place}{dot}{key}")
