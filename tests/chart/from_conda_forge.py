"""Installs packages of conda-forge into a folder: from_conda_forge.py PACKAGE… FOLDER"""

import asyncio
import os
import sys

import rattler


async def install(packages: list[str], folder: str) -> None:
    records = await rattler.solve(["conda-forge"], packages, virtual_packages=rattler.VirtualPackage.detect())
    await rattler.install(records, folder, show_progress=False)


if __name__ == "__main__":
    asyncio.run(install(sys.argv[1:-1], sys.argv[-1]))
    # rattler's threads may still run, and crash an interpreter that is shutting down.
    os._exit(0)
