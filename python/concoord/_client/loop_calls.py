"""Makes the calls of asyncio tasks. The extension's `loop_calls.rs` sends them."""

from __future__ import annotations

import asyncio
import itertools
from typing import TYPE_CHECKING, Any

from concoord._base.block import open_block
from concoord._concoord import LoopCalls

if TYPE_CHECKING:
    from concoord._concoord import Client

# The attributes that store the `LoopCalls` of an event loop and the number of a task. Each call
# reads both, and a `WeakKeyDictionary` would take five times as long.
_CALLS = "_concoord_calls"
_CALLER = "_concoord_caller"

callers = itertools.count(1)


def _calls_of(loop: asyncio.AbstractEventLoop) -> LoopCalls:
    """Return the `LoopCalls` of an event loop. Create and register them at the first call."""
    calls: LoopCalls | None = getattr(loop, _CALLS, None)
    if calls is None:
        calls = LoopCalls()
        setattr(loop, _CALLS, calls)
        loop.add_reader(calls.fileno(), calls.exchange)
    return calls


def task_caller(loop: asyncio.AbstractEventLoop | None = None) -> int:
    """Return the caller number of the running task."""
    task = asyncio.current_task(loop)
    number: int | None = getattr(task, _CALLER, None)
    if number is None:
        number = next(callers)
        setattr(task, _CALLER, number)
    return number


async def call(
    client: Client,
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    caller: int | None = None,
) -> Any:
    """Call an object. The caller is the running task, unless `caller` is given.

    All calls that tasks make in one turn of the event loop are sent together.
    """
    if (block := open_block()) is not None:
        return await block.join_awaited(client, method, args, kwargs)
    loop = asyncio.get_running_loop()
    calls = _calls_of(loop)
    caller = task_caller(loop) if caller is None else caller
    number, future = calls.start(loop, client, caller, method, args, kwargs)
    try:
        return await future
    except BaseException:
        calls.give_up(number)
        raise
