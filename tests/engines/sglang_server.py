"""A real SGLang with an OpenAI API, which sends and receives its KV cache by NIXL in a CPU's memory.

    python sglang_server.py OPTIONS

SGLang starts its schedulers as processes that import this module again, which takes half a minute. With FORK_SCHEDULERS=1
they are forked instead. That needs OMP_NUM_THREADS=1: OpenMP's threads would not survive it.
"""

import multiprocessing
import os
import sys

import setproctitle

# SGLang finds its schedulers by their titles. A forked one can set its own only if this comes before changes of the environment.
setproctitle.getproctitle()

# ruff: noqa: E402
from sglang.launch_server import run_server
from sglang.srt.disaggregation.nixl import conn
from sglang.srt.plugins import load_plugins
from sglang.srt.server_args import prepare_server_args

import cpu_hicache  # noqa: F401 - makes the cache run on a CPU

# By default, SGLang takes all KV memory for a GPU's. The second name is that of SGLang 0.5.
conn.normalize_kv_mem_kinds = conn._normalize_kv_mem_kinds = lambda _kinds, count: ["DRAM"] * count  # noqa: SLF001

if __name__ == "__main__":
    if os.environ.get("FORK_SCHEDULERS"):
        multiprocessing.set_start_method("fork", force=True)
        multiprocessing.set_start_method = lambda *_args, **_kwargs: None
    load_plugins()
    run_server(prepare_server_args(sys.argv[1:]))
