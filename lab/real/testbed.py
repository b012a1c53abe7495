"""What all engines of a run have in common: the model, the devices, the addresses and the folder."""

import argparse
import json
import re
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import httpx
import torch
from huggingface_hub import snapshot_download

from script import step

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TINY = "tiny"
"""Stands for a Llama with two layers of random weights."""
HOSTS = (1, 2)
"""This machine plays two hosts, each with an engine and a loopback address."""


@dataclass(frozen=True)
class Testbed:
    """The machine, and the model on it."""

    weft: Path
    state: Path
    subnet: str
    model: str
    folder: Path
    gpus: int

    @property
    def dtype(self) -> str:
        """Type of weights and KV. Most CPUs are far slower in bfloat16, and the tiny model magnifies its rounding."""
        return "auto" if self.gpus and self.model != TINY else "float32"

    @property
    def token_bytes(self) -> int:
        """Bytes of a token's keys and values, if all layers have full attention."""
        config = json.loads((self.folder / "config.json").read_text())
        config = config.get("text_config", config)
        heads = config["num_attention_heads"]
        head = config.get("head_dim") or config["hidden_size"] // heads
        number_bytes = 4 if self.dtype == "float32" else 2
        return int(2 * config["num_hidden_layers"] * config.get("num_key_value_heads", heads) * head * number_bytes)

    def address(self, host: int) -> str:
        """Return a host's address. `weft up` uses none of these."""
        return f"{self.subnet}.{60 + host}"


def add_arguments(parser: argparse.ArgumentParser, state: str, model: str = MODEL) -> None:
    """Add the arguments that `prepare` reads."""
    parser.add_argument("--weft", type=Path, required=True, help="the program weft")
    parser.add_argument("--model", default=model, help="name on Hugging Face, or folder (default: %(default)s)")
    parser.add_argument("--state", type=Path, default=Path(state), help="folder for logs and results (default: %(default)s)")
    parser.add_argument("--subnet", type=_subnet, default="127.0.0", help="loopback subnet (default: %(default)s)")


def prepare(args: argparse.Namespace) -> Testbed:
    """Download the model. From here on, SIGTERM ends the script as Ctrl-C does."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder = Path(args.model)
    if args.model == TINY:
        folder = args.state / TINY
        if not (folder / "model.safetensors").exists():
            script = Path(__file__).parents[2] / "tests/engines/tiny_model.py"
            subprocess.run([sys.executable, script, folder, "0", "256"], check=True)
    elif not folder.is_dir():
        step(f"getting {args.model}")
        try:
            folder = Path(snapshot_download(args.model, allow_patterns=["*.json", "*.safetensors", "*.jinja", "*.model"]))
        except (OSError, ValueError, httpx.HTTPError) as error:
            sys.exit(f"cannot get the model '{args.model}': {error}\nSet MODEL to its name on Hugging Face, or to a folder.")
    if not (folder / "config.json").exists():
        sys.exit(f"'{args.model}' has no config.json: set MODEL to a model in Hugging Face's format.")
    return Testbed(
        args.weft.resolve(), args.state.resolve(), args.subnet, args.model, folder.resolve(), torch.cuda.device_count()
    )


def _subnet(text: str) -> str:
    if not re.fullmatch(r"127(\.(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)){2}", text):
        raise argparse.ArgumentTypeError(f"'{text}' is not a loopback subnet: expected 127.x.y, such as 127.0.0")
    return text
