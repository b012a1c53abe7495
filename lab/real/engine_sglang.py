"""An SGLang server on one of the testbed's hosts, on a CPU."""

import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from harness.ports import listens, page
from harness.process import Process
from prometheus_client.parser import text_string_to_metric_families

import engine
from testbed import Testbed

SERVER = Path(__file__).parents[2] / "tests/engines/sglang_server.py"
"""SGLang's own launcher, with what its host cache needs to run without a GPU."""

ON_CPU = """--device=cpu --attention-backend=torch_native --sampling-backend=pytorch --disable-overlap-schedule --sleep-on-idle
    --mem-fraction-static=0.3 --max-running-requests=16 --skip-server-warmup --log-level-http=warning
    --hicache-io-backend=direct --hicache-mem-layout=layer_first"""

SIGNS = {"sglang:prompt_tokens_total": 1, "sglang:cached_tokens_total": -1}


class SglangEngine(Process):
    """An engine with one thread."""

    orphan_signal = "KILL"

    def __init__(self, testbed: Testbed, host: int, logs: Path, options: Sequence[str], environment: Mapping[str, str]) -> None:
        address = testbed.address(host)
        self.url = engine.url(testbed, host)
        if listens(address, engine.PORT):
            sys.exit(f"{self.url} is in use: stop what runs there, or choose another subnet with --subnet 127.x.y")
        command = [sys.executable, str(SERVER), f"--model-path={testbed.folder}", f"--served-model-name={testbed.model}"]
        command += [f"--host={address}", f"--port={engine.PORT}", f"--dtype={testbed.dtype}", f"--page-size={engine.PAGE_TOKENS}"]
        command += ["--enable-metrics", "--enable-cache-report", *ON_CPU.split(), *options]
        own = {"HF_HUB_OFFLINE": "1", "SGLANG_HOST_IP": "127.0.0.1", "GLOO_SOCKET_IFNAME": "lo", "TORCHDYNAMO_DISABLE": "1"}
        cores = sorted(os.sched_getaffinity(0))
        own |= {"OMP_NUM_THREADS": "1", "FORK_SCHEDULERS": "1", "SGLANG_CPU_OMP_THREADS_BIND": str(cores[host % len(cores)])}
        super().__init__(command, logs / f"{engine.name(host)}.log", {**own, **environment})

    def wait_until_ready(self) -> None:
        """Wait until it serves."""
        self.wait_until(lambda: page(f"{self.url}/v1/models") is not None, engine.READY_SECONDS)

    def computed_tokens(self) -> int:
        """Count the prompt tokens that it has computed."""
        families = text_string_to_metric_families(page(f"{self.url}/metrics") or "")
        samples = [sample for family in families for sample in family.samples if sample.name in SIGNS]
        return int(sum(SIGNS[sample.name] * sample.value for sample in samples))
