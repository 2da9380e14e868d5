"""The `with` block of a transaction or a batch, which collects the calls that are made in it.

The open block is in a context variable, so each thread, green thread and task has its own. Every
call of a proxy looks there first. It either joins the block or raises: none runs outside by
accident. A task that starts inside the block inherits the variable, and its calls raise.
"""

from __future__ import annotations

import abc
import contextlib
import contextvars
import os
import sys
import threading
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn

from concoord._base.interface import CREATE
from concoord._base.old_names import keep_old_name
from concoord._base.reads import is_lookup
from concoord.exception import FailedCall, TransactionError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator, Iterator
    from typing import Self

_block: contextvars.ContextVar[Block | None] = contextvars.ContextVar("transaction", default=None)

inherited_block = _block.get
"""Returns the block of the current context, even if that block has ended.

The Rust extension calls this function.
"""

# A forked child leaves the open block. Otherwise it would lose the calls that it adds, or
# send its parent's calls a second time.
os.register_at_fork(after_in_child=lambda: _block.set(None))


def open_block() -> Block | None:
    """Return the transaction or batch in whose `with` block the caller is, or `None`."""
    block = _block.get()
    return block if block is not None and block._owner is not None else None  # noqa: SLF001 - the class is in this module


def refuse_in_block(what: str) -> None:
    """Raise `TransactionError` if the caller is inside the block of a transaction or a batch."""
    if (block := open_block()) is not None:
        message = f"{what} can't be used in the block of a {block.NOUN}"
        raise TransactionError(message)


def refuse_in_transaction(what: str) -> None:
    """Raise `TransactionError` if the caller is inside the block of a transaction."""
    if isinstance(open_block(), TransactionBlock):
        refuse_in_block(what)


def refuse_lookup_in_transaction() -> None:
    """Raise `TransactionError` for the read of an attribute or an item in a transaction."""
    if isinstance(open_block(), TransactionBlock):
        raise TransactionError(
            "an attribute or an item has no value in the block of a transaction, whose calls run "
            "at its end. To decide by the value, write a method with @concoord.atomic. To get it "
            "in `results`, call concoord.fields(proxy) or a method that returns it"
        )


@contextlib.contextmanager
def outside_of_block() -> Iterator[None]:
    """Suspend the open transaction or batch, so that calls in this block are sent at once.

    Clean-up calls need this, because the garbage collector may make them inside any block.
    """
    token = None if open_block() is None else _block.set(None)
    try:
        yield
    finally:
        if token is not None:
            _block.reset(token)


class Placeholder:
    """What a call returns inside a transaction or a batch, where its result is not known yet.

    Any attempt to use it as the real result raises `TransactionError`.
    """

    __slots__ = ("_block", "_position", "_read")

    def __init__(
        self, block: Block, position: int, read: Callable[[], Awaitable[Any]] | None = None
    ) -> None:
        """Stand for the result at this position of the block's `results`.

        `read` waits for that result, if `await` has to return it.
        """
        self._block = block
        self._position = position
        self._read = read

    def __await__(self) -> Generator[Any, None, Any]:
        """Wait for the value of a read in a batch, or else until the block has room for a call.

        This call has joined the block already.
        """
        if self._read is not None:
            return (yield from self._read().__await__())
        yield from self._block.await_room().__await__()
        return self

    def _refuse(self, *_: object) -> NoReturn:
        raise TransactionError(self._block.NO_RESULT.format(position=self._position))

    def __getattr__(self, name: str) -> NoReturn:
        """Refuse the attributes of the result. Libraries probe for private ones."""
        if name.startswith("_"):
            raise AttributeError(name)
        self._refuse()

    __call__ = _refuse
    __bool__ = __eq__ = __lt__ = __le__ = __gt__ = __ge__ = _refuse
    __index__ = __float__ = __len__ = __iter__ = __contains__ = __getitem__ = _refuse
    __add__ = __radd__ = __sub__ = __rsub__ = _refuse
    __str__ = __format__ = __reduce__ = _refuse
    # A placeholder must be hashable, because `asyncio.gather` uses its arguments as dict keys.
    __hash__ = object.__hash__

    def __repr__(self) -> str:
        """Return where the result will be."""
        return f"<results[{self._position}] of a {self._block.NOUN}>"


class Block(abc.ABC):
    """Collects the calls of a `with` block."""

    NOUN: ClassVar[str]
    """What error messages call the block. The method that creates it has the same name."""
    NO_RESULT: ClassVar[str]
    """The error message for the use of a placeholder, with the field `position`."""

    def __init__(self) -> None:
        """Start without calls."""
        self._owner: tuple[int, object] | None = None
        """The thread and the task that opened the block. `None` while the block is not open."""
        self._is_used = False
        self._starting_watches: set[Any] = set()
        """The asyncio tasks that are still starting a watch on a proxy of this block.

        The block waits for them before it sends its calls, so that no watch misses their changes.
        """

    def __enter__(self) -> Self:
        """Collect the calls of this thread or task from now on."""
        outer = open_block()
        article = "another" if outer is not None and outer.NOUN == self.NOUN else "a"
        refuse_in_block(f"{article} {self.NOUN}")
        if self._is_used:
            message = f"a {self.NOUN} has one block: call {self.NOUN}() again"
            raise TransactionError(message)
        self._begin()
        self._is_used = True
        self._owner = thread_and_task()
        return self

    @abc.abstractmethod
    def join(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Add a call, or raise an error if it can't join this block.

        Return its placeholder, or its result if the block waits for that.
        """

    def join_awaited(self, callee: Any, method: str, args: Any, kwargs: Any) -> Any:
        """Do what `join` does, but leave the waiting to an `await` of what this returns."""
        return self.join(callee, method, args, kwargs)

    async def await_room(self) -> None:  # noqa: B027 - only a batch has to wait
        """Let other asyncio tasks run until `join` would not block the event loop."""

    @abc.abstractmethod
    def keep_last_result(self) -> Placeholder:
        """Return the placeholder for the call of `concoord.create` that was just added."""

    @abc.abstractmethod
    def convert_last_result(self, joined: Any, convert: Callable[[Any], Any]) -> Any:
        """Pass the result of the call that was just added through a function.

        `joined` is what `join` has returned for it. Return what its caller gets in place of that.
        """

    def _is_owner(self) -> bool:
        """Return whether the running thread and task have opened this block."""
        return self._owner == thread_and_task()

    def _check_owner(self) -> None:
        if not self._is_owner():
            message = (
                f"a task or thread that was started in the block of a {self.NOUN} can't make calls "
                "until the block ends: make them in the block itself"
            )
            raise TransactionError(message)

    def _refuse_other_session(self) -> NoReturn:
        message = (
            f"this proxy has another session than the {self.NOUN}, or is closed: create it with "
            "`session=`, or call it outside of the block"
        )
        raise TransactionError(message)

    def _begin(self) -> None:
        """Start to collect calls."""
        _block.set(self)

    def _close(self) -> bool:
        """Stop collecting calls. Return False if the block was opened in another context."""
        self._owner = None
        is_own_context = _block.get() is self
        if is_own_context:
            _block.set(None)
        return is_own_context


class TransactionBlock(Block):
    """Collects the calls of a transaction, and reports how they have ended."""

    NOUN = "transaction"
    NO_RESULT = (
        "a call in a transaction runs at the end of the block, and its result is then in "
        "`results[{position}]`. To decide by a result, write a method with @concoord.atomic, or "
        "use compare_and_set"
    )

    def __init__(self) -> None:
        """Start without calls."""
        super().__init__()
        self._calls: list[Any] = []
        self._described: list[tuple[int | None, tuple[str, str], str]] = []
        """For each call: its position among the results if it has one, its object, its method."""
        self._count = 0
        self._results: list[Any] | None = None
        self._conversions: dict[int, Callable[[Any], Any]] = {}
        self.failed: int | None = None
        """The position of the call that has raised, from 0. `None` for a constructor."""

    @property
    def results(self) -> list[Any]:
        """The result of each call, in their order, once the transaction has succeeded."""
        if self._results is None:
            message = "a transaction has results only after its block, and if it has succeeded"
            raise TransactionError(message)
        return self._results

    def __exit__(self, kind: object = None, *_: object) -> None:
        """Run the calls, and raise the first exception. Drop them if the block raised."""
        calls = self._end_block(kind)
        if kind is None:
            try:
                ended = self._run(calls) if calls else []
            except FailedCall as failure:
                ended = failure
            self._finish(ended)

    @abc.abstractmethod
    def _run(self, calls: list[Any]) -> Any:
        """Return the results of the calls, or raise `FailedCall`."""

    def keep_last_result(self) -> Placeholder:
        """Give the last call, which creates an object, a place in `results`.

        Only an explicit `concoord.create` gets one. The implicit creation by a proxy does not.
        """
        self._described[-1] = self._count, *self._described[-1][1:]
        self._count += 1
        return Placeholder(self, self._count - 1)

    def convert_last_result(self, joined: Any, convert: Callable[[Any], Any]) -> Any:
        """Pass the result of the call that was just added through a function, once it arrives."""
        if (position := self._described[-1][0]) is not None:
            self._conversions[position] = convert
        return joined

    def _add(self, call: Any, target: tuple[str, str], method: str) -> Placeholder:
        """Add a call. The creation of an object has no result."""
        self._check_owner()
        if is_lookup(method):
            refuse_lookup_in_transaction()
        position = None if method == CREATE else self._count
        self._count += position is not None
        self._calls.append(call)
        self._described.append((position, target, method))
        return Placeholder(self, position or 0)

    def _end_block(self, kind: object) -> list[Any]:
        """Return the calls. `kind` is the class of the exception that ends the block, if any."""
        calls = self._calls
        self._calls = []
        is_own_context = self._close()
        if not is_own_context and kind is None:
            message = (
                "a transaction must end in the thread, task and process that began it. It was not "
                "sent, and calls that were made elsewhere have run alone"
            )
            raise TransactionError(message)
        return calls

    def _finish(self, ended: list[Any] | FailedCall) -> None:
        if not isinstance(ended, FailedCall):
            pairs = zip(self._described, ended, strict=True)
            self._results = [
                result is not False if method == CREATE else result
                for (position, _, method), result in pairs
                if position is not None
            ]
            for position, convert in self._conversions.items():
                self._results[position] = convert(self._results[position])
            return
        at, error = ended.args
        self.failed, (class_name, name), method = self._described[at]
        target = f"{class_name.rpartition('.')[2] or 'the object'} {name!r:.200}"
        call = f"call {self.failed} ({method})" if method != CREATE else "the constructor"
        note = f"The transaction has no effect: it failed at {call} of {target}."
        # This does what `add_note` does, but also works for a frozen exception.
        vars(error)["__notes__"] = [*vars(error).get("__notes__", ()), note]
        raise error


def thread_and_task() -> tuple[int, object]:
    """Return the running thread and task."""
    asyncio = sys.modules.get("asyncio")
    is_in_loop = asyncio is not None and asyncio._get_running_loop() is not None  # noqa: SLF001 - Python documents this function
    return threading.get_ident(), asyncio.current_task() if asyncio and is_in_loop else None


keep_old_name(__name__)
