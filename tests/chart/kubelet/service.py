"""A service with an address of its own: each connection goes to some pod that is ready."""

import asyncio
import random
from collections.abc import Callable

from .pod import Pod


class Service:
    def __init__(self, pods: Callable[[], list[Pod]]) -> None:
        self._pods = pods

    async def start(self, address: str, port: int, target: str) -> None:
        """`target` is what pods call their port."""

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            ready = [pod for pod in self._pods() if pod.is_ready]
            try:
                if ready:
                    pod = random.choice(ready)
                    there, back = await asyncio.open_connection(pod.address, pod.port(target))
                    await asyncio.gather(copy(reader, back), copy(there, writer))
            except OSError:
                pass
            finally:
                writer.close()

        await asyncio.start_server(forward, address, port)


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()
