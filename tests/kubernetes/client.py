"""A client of real engines, which runs in a pod, and prints a line for each request.

client.py URL KEY chats     several users at once, until it is stopped
client.py URL KEY SEED      one prompt
"""

import http.client
import json
import os
import random
import sys
import threading
import time
import urllib.request

USERS = 3
PROMPT_TOKENS = 400


def complete(url: str, key: str, prompt: list[int], tokens: int) -> dict:
    body = {"model": "tiny", "prompt": prompt, "max_tokens": tokens, "temperature": 0, "ignore_eos": True}
    body |= {"stream": True, "stream_options": {"include_usage": True}}
    headers = {"content-type": "application/json", "authorization": f"Bearer {key}"}
    line = {"due_unix_s": time.time()}
    try:
        request = urllib.request.Request(f"{url}/v1/completions", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=180) as response:
            line["endpoint"] = response.headers["x-weft-endpoint"]
            events = [json.loads(event[5:]) for event in response if event.startswith(b"data: {")]
    except (OSError, ValueError, http.client.HTTPException) as error:
        return line | {"failure": repr(error)}
    usage = (events and events[-1].get("usage")) or {}
    # An engine that aborts a request ends its stream in good order.
    if usage.get("completion_tokens") != tokens:
        return line | {"failure": f"it ends with {events[-2:]}"}
    text = "".join(choice["text"] for event in events for choice in event["choices"])
    return line | {"text": text, "cached_tokens": (usage.get("prompt_tokens_details") or {}).get("cached_tokens", 0)}


def words(dice: random.Random, count: int) -> list[int]:
    return dice.choices(range(3, 300), k=count)


def chat(url: str, key: str, user: int) -> None:
    """The responses of the first user take longer than a pod's `preStop`."""
    dice = random.Random(f"{url} {user}")
    while True:
        prompt = []
        for _ in range(6):
            prompt += words(dice, 100)
            line = complete(url, key, prompt, 16 if user else 1200)
            os.write(1, json.dumps(line | {"text": None}).encode() + b"\n")
            time.sleep(dice.uniform(0, 2))


if __name__ == "__main__":
    _, url, key, what = sys.argv
    if what == "chats":
        for user in range(USERS):
            threading.Thread(target=chat, args=(url, key, user)).start()
    else:
        print(json.dumps(complete(url, key, words(random.Random(what), PROMPT_TOKENS), 8)))
