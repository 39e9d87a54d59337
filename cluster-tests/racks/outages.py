"""Outages of the node in rack 1, while a Hadoop job reads from it."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from ..rig.expectations import Failure, expect, wait
from .hadoop import Hadoop
from .machines import on, processes

# The port on which a node and a DataNode send blocks.
DATA_PORT = 9866
# At this rate the job needs more than ten minutes, so it outlasts a run of the playbook.
THROTTLE = f"""
table ip throttle {{
  chain input {{
    type filter hook input priority filter
    tcp sport {DATA_PORT} limit rate over 50 kbytes/second burst 256 kbytes drop
  }}
}}
"""
# The watchdog ends a frozen node after 30 seconds.
RESTART_TIMEOUT_S = 120


@contextmanager
def throttled_client() -> Iterator[None]:
    on("client1", f"echo '{THROTTLE}' | nft --file -")
    try:
        yield
    finally:
        on("client1", "nft delete table ip throttle")


def node_sends_a_block() -> bool:
    """Returns whether the node has a connection with data that the client has not acknowledged yet."""
    connections = on("tor1", f"ss --tcp --numeric --no-header state established src 10.0.1.254:{DATA_PORT}")
    send_queues = [int(connection.split()[1]) for connection in connections.splitlines()]
    return any(send_queues)


@contextmanager
def during_job(hadoop: Hadoop) -> Iterator[None]:
    """Runs the `with` block while the job reads from the node. The block must end the node's process, and the job must still succeed."""
    before = processes("tor1")
    with ThreadPoolExecutor() as threads:
        with throttled_client():
            job = threads.submit(hadoop.run_job, 1)
            wait("the job to read from the node", lambda: job.done() or node_sends_a_block(), timeout_s=300, interval_s=0.5)
            yield
            has_ended_early = job.done()
        job.result()
    expect(not has_ended_early, "the job has ended before the outage")
    wait("a new process", lambda: processes("tor1") != before, timeout_s=RESTART_TIMEOUT_S, interval_s=1)
    wait("the node to serve", lambda: on("tor1", "smartswitch status"), timeout_s=RESTART_TIMEOUT_S, interval_s=1, tolerated=(Failure,))


def signal_during_job(hadoop: Hadoop, signal: str) -> None:
    """Kills the node with `KILL`, or freezes it with `STOP`. systemd then starts a new process."""
    with during_job(hadoop):
        on("tor1", f"systemctl kill --kill-whom=main --signal={signal} smartswitch")
    print(f"job in rack 1: the result is right after SIG{signal}", flush=True)
