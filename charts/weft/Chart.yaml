apiVersion: v2
name: weft
description: A cluster-wide KV-cache fabric for LLM inference
type: application
version: 0.2.0
appVersion: 0.2.0
# The router's preStop `sleep` needs no shell in the image, and is on by default from 1.30.
kubeVersion: ">=1.30.0-0"
keywords: [llm, inference, kv-cache, vllm]
