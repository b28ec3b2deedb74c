"""An HTTP proxy that, like many real proxies, allows only CONNECT to port 443.

Usage: proxy.py ADDRESS PORT
"""

from __future__ import annotations

import asyncio
import sys

ALLOWED_PORT = "443"


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Passes on what arrives."""
    try:
        while piece := await source.read(1 << 16):
            target.write(piece)
            await target.drain()
    except ConnectionError:
        pass
    finally:
        target.close()


async def serve(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    """Serves one connection."""
    head = await source.readuntil(b"\r\n\r\n")
    method, _, rest = head.decode().partition(" ")
    host, _, port = rest.split()[0].rpartition(":")
    if method != "CONNECT" or port != ALLOWED_PORT:
        target.write(b"HTTP/1.1 403 Forbidden\r\n\r\n")
        target.close()
        return
    far_source, far_target = await asyncio.open_connection(host, int(port))
    target.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
    await asyncio.gather(copy(source, far_target), copy(far_source, target))


async def main() -> None:
    """Serves until the process is killed."""
    server = await asyncio.start_server(serve, sys.argv[1], int(sys.argv[2]))
    print("listening", flush=True)
    async with server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
