"""redis-py, valkey-glide and coredis as applications that read from replicas.

The arguments are the name of a client, and JSON with `ports` and `keys`. Each line of input is an operation, and is
answered by a line of JSON: `read` returns the values of the keys, `list` the keys of all primaries, and `flush` empties
all primaries. A failure is `{"error": text}`. node/roles.js and roles.php do the same for other clients.
"""

import asyncio
import contextlib
import json
import sys
from collections.abc import Callable
from typing import Any

HOST = "127.0.0.1"

# Functions, or coroutine functions, that read a key, list the keys of all primaries, and flush all primaries.
Client = tuple[Callable[[str], Any], Callable[[], Any], Callable[[], Any]]


async def redis_py_cluster(ports: list[int], _: contextlib.AsyncExitStack) -> Client:
    from redis.cluster import ClusterNode, LoadBalancingStrategy, RedisCluster

    client = RedisCluster(
        startup_nodes=[ClusterNode(HOST, port) for port in ports],
        load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS,
    )
    return client.get, lambda: client.keys(target_nodes=client.PRIMARIES), client.flushall


async def redis_py_sentinel(ports: list[int], _: contextlib.AsyncExitStack) -> Client:
    from redis.sentinel import Sentinel

    sentinel = Sentinel([(HOST, port) for port in ports], sentinel_kwargs={"retry": None})
    replica = sentinel.slave_for("mymaster")
    return replica.get, replica.keys, sentinel.master_for("mymaster").flushall


async def glide_cluster(ports: list[int], _: contextlib.AsyncExitStack) -> Client:
    import glide_sync as glide

    glide.Logger.set_logger_config(glide.LogLevel.OFF)
    configuration = glide.GlideClusterClientConfiguration(
        [glide.NodeAddress(HOST, port) for port in ports],
        read_from=glide.ReadFrom.PREFER_REPLICA,
        request_timeout=10_000,
    )
    client = glide.GlideClusterClient.create(configuration)
    return client.get, lambda: client.custom_command(["KEYS", "*"], glide.AllPrimaries()), client.flushall


async def coredis_cluster(ports: list[int], stack: contextlib.AsyncExitStack) -> Client:
    import coredis
    from coredis.connection import TCPLocation

    client = coredis.RedisCluster(startup_nodes=[TCPLocation(HOST, port) for port in ports], read_from_replicas=True)
    await stack.enter_async_context(client)

    async def list_keys() -> Any:
        # coredis does not reload its map when a command for all primaries meets a dead node.
        await client.connection_pool.cluster_layout.initialize()
        return await client.keys()

    return client.get, list_keys, client.flushall


async def coredis_sentinel(ports: list[int], stack: contextlib.AsyncExitStack) -> Client:
    import coredis
    from coredis.connection import TCPLocation

    sentinel = await stack.enter_async_context(coredis.Sentinel([TCPLocation(HOST, port) for port in ports]))
    replica = await stack.enter_async_context(sentinel.replica_for("mymaster"))
    primary = await stack.enter_async_context(sentinel.primary_for("mymaster"))
    return replica.get, replica.keys, primary.flushall


CLIENTS = {
    "redis-py cluster": redis_py_cluster,
    "redis-py sentinel": redis_py_sentinel,
    "glide cluster": glide_cluster,
    "coredis cluster": coredis_cluster,
    "coredis sentinel": coredis_sentinel,
}


async def result(value: Any) -> Any:
    return await value if hasattr(value, "__await__") else value


async def main(name: str, ports: list[int], keys: list[str]) -> None:
    async with contextlib.AsyncExitStack() as stack:
        get, list_keys, flush = await CLIENTS[name](ports, stack)
        while operation := (await asyncio.to_thread(sys.stdin.readline)).strip():
            try:
                if operation == "read":
                    reply: Any = [await result(get(key)) for key in keys]
                elif operation == "list":
                    reply = list(await result(list_keys()))
                else:
                    reply = [str(await result(flush()))]
            except Exception as error:
                reply = {"error": repr(error)}
            print(json.dumps(reply, default=bytes.decode), flush=True)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], **json.loads(sys.argv[2])))
