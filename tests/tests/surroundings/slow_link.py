"""slow_link.py SOCKET TARGET: forwards a Unix socket, and delays the replies by 50 ms."""
import asyncio
import sys


async def pipe(reader, writer, delay):
    while data := await reader.read(1 << 20):
        await asyncio.sleep(delay)
        writer.write(data)
    writer.close()


async def link(from_client, to_client):
    from_target, to_target = await asyncio.open_unix_connection(sys.argv[2])
    requests, replies = pipe(from_client, to_target, 0), pipe(from_target, to_client, 0.05)
    await asyncio.gather(requests, replies, return_exceptions=True)


async def main():
    await (await asyncio.start_unix_server(link, sys.argv[1])).serve_forever()


asyncio.run(main())
