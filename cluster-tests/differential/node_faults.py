"""Upgrades, kills and freezes nodes, one at a time."""

import asyncio
import itertools
import signal

from ..rig.status import wait_until
from .clock import now
from .fleet import CacheNode
from .history import History, NodeEvent
from .oracle import MAX_WAIT_S
from .settings import Fault, Settings

# The durations of successive freezes. A node that only waits for the end of the longest one fails the test.
FREEZE_DURATIONS_S = (6, 2, MAX_WAIT_S + 5)
# The minimum and the maximum time between two faults.
CALM_S = (3, 8)


async def disturb_forever(nodes: list[CacheNode], settings: Settings, history: History) -> None:
    choices = settings.choices("node faults")
    faults = [fault for fault in (Fault.UPGRADE, Fault.KILL, Fault.FREEZE) if fault in settings.faults]
    freeze_durations = itertools.cycle(FREEZE_DURATIONS_S)
    for fault in itertools.cycle(faults):
        node = choices.choice(nodes)
        history.victim = node.number
        await asyncio.sleep(choices.uniform(*CALM_S))
        event = NodeEvent(node.number, fault)
        history.node_events.append(event)
        if fault == Fault.UPGRADE:
            node.predecessors.append(await asyncio.to_thread(node.upgrade))
        elif fault == Fault.KILL:
            await kill_and_restart(node, choices.choice([0, 4]))
        else:
            await freeze(node, next(freeze_durations))
        event.period.end = now()


async def kill_and_restart(node: CacheNode, downtime_s: float) -> None:
    await asyncio.to_thread(node.stop, signal.SIGKILL)
    await asyncio.sleep(downtime_s)
    node.start()
    await asyncio.to_thread(wait_until, f"{node} to serve again", node.is_serving)


async def freeze(node: CacheNode, duration_s: float) -> None:
    node.send(signal.SIGSTOP)
    await asyncio.sleep(duration_s)
    node.send(signal.SIGCONT)
