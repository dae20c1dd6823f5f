"""A client with httpx. See ../README.md."""

import asyncio
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import httpx

VERSION, URL, PLAN = sys.argv[1:]


async def pause(block: bytes, pace: str) -> None:
    if pace == "slow":
        await asyncio.sleep(len(block) / 2e6)


async def upload(file: Path, pace: str) -> AsyncIterator[bytes]:
    with file.open("rb") as source:
        while block := source.read(1 << 16):
            yield block
            await pause(block, pace)


def connect() -> httpx.AsyncClient:
    # Without TLS there is nothing to verify, and loading the roots would take most of the CPU time.
    return httpx.AsyncClient(
        base_url=URL,
        http1=VERSION == "1.1",
        http2=VERSION == "2",
        timeout=None,
        trust_env=False,
        verify=False,
    )


async def transfer(client: httpx.AsyncClient, method: str, path: str, file: Path, pace: str) -> int:
    if method == "PUT":
        # On a shared HTTP/2 connection, an upload hangs if another task reads its WINDOW_UPDATE.
        async with connect() as alone:
            return (await alone.put(path, content=upload(file, pace))).status_code
    async with client.stream(method, path) as response:
        with file.open("wb") as sink:
            async for block in response.aiter_bytes():
                sink.write(block)
                await pause(block, pace)
        return response.status_code


async def report(client: httpx.AsyncClient, line: str) -> None:
    method, path, file, pace = line.split()
    try:
        async with asyncio.timeout(60):
            print(file, await transfer(client, method, path, Path(file), pace))
    except (httpx.HTTPError, TimeoutError) as error:
        print(file, repr(error))


async def main(plan: list[str]) -> None:
    async with connect() as client:
        await asyncio.gather(*(report(client, line) for line in plan))


asyncio.run(main(Path(PLAN).read_text().splitlines()))
