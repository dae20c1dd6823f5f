"""A WSGI application that starts gunicorn with threads. See ../README.md."""

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment


def blocks(read: Callable[[int], bytes], pace: str) -> Iterator[bytes]:
    while block := read(1 << 16):
        yield block
        if pace == "slow":
            time.sleep(len(block) / 2e6)


def download(path: Path, pace: str) -> Iterator[bytes]:
    with path.open("rb") as file:
        yield from blocks(file.read, pace)


def application(directory: str) -> WSGIApplication:
    def handle(request: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        _, pace, name = request["PATH_INFO"].split("/")
        path = Path(directory, name)
        start_response("200 OK", [])
        if request["REQUEST_METHOD"] == "GET":
            return download(path, pace)
        with path.open("wb") as file:
            file.writelines(blocks(request["wsgi.input"].read, pace))
        return []

    return handle


def main(directory: str, http1_port: str, http2_port: str) -> None:
    options = [
        f"--bind=127.0.0.1:{http1_port}",
        f"--bind=127.0.0.1:{http2_port}",
        f"--pythonpath={Path(__file__).parent}",
        "--threads=32",
        "--http-protocols=h2,h1",
        # With only prior knowledge, gunicorn would reject HTTP/1.
        "--http2-cleartext=both",
        "--graceful-timeout=1",
        "--no-control-socket",
    ]
    gunicorn = [sys.executable, "-B", "-m", "gunicorn"]
    os.execv(sys.executable, [*gunicorn, *options, f"server:application({directory!r})"])


if __name__ == "__main__":
    main(*sys.argv[1:])
