# Runs what every change must pass: for pull requests, for the main branch, and before a release is published.
name: test
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
      - run: |
          git config --global --add safe.directory "$PWD"
          bash .ci/run
