"""What the proxies of a job queue share: their tasks, and how they start jobs."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import hashlib
import inspect
import uuid
import weakref
from typing import TYPE_CHECKING, Any, Protocol, TypedDict, TypeVar, TypeVarTuple

from concoord._base.duration import Duration, to_seconds
from concoord._base.interface import signature_of
from concoord._client import tracing
from concoord._jobs.run.retries import Retries
from concoord._jobs.run.run import Run, current
from concoord._jobs.values import encode_for_job
from concoord.object._jobterms import (
    COUNT_MAX,
    check_concurrency,
    check_name,
    check_number,
    check_policy,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from concoord._concoord import Client
    from concoord._jobs.worker.lease import JobLease

    Ts = TypeVarTuple("Ts")
    R_co = TypeVar("R_co", covariant=True)

    class Positional(Protocol[*Ts, R_co]):
        """A task that can be started with these positional arguments."""

        def _signature(self, *args: *Ts) -> R_co: ...


Hook = TypeVar("Hook", bound="Callable[[Any], object]")

DEFINED: weakref.WeakSet[BaseTask] = weakref.WeakSet()
"""All tasks of this process."""


class TaskOptions(TypedDict, total=False):
    """The options of `Jobs.task`. `Policy` has their defaults."""

    name: str
    max_attempts: int
    backoff: Duration
    max_backoff: Duration
    time_limit: Duration | None
    concurrency: int | None
    per_key: int


class StartOptions(TypedDict, total=False):
    """The options of `Task.start`."""

    id: str | None
    delay: Duration
    priority: int
    key: str | None


@dataclasses.dataclass(frozen=True)
class Policy:
    """The options of a task that its workers send."""

    max_attempts: int = 3
    backoff: float = 1
    max_backoff: float = 3600
    time_limit: float | None = None
    concurrency: int | None = None


class BaseTask:
    """A function that workers run as a job."""

    def __init__(
        self,
        jobs: Registry,
        function: Callable[..., Any],
        name: str | None = None,
        per_key: int = 1,
        **policy: Any,
    ) -> None:
        """Check the options. Programs get tasks from `Jobs.task`."""
        self.function = function
        self.hooks = jobs._hooks  # noqa: SLF001 - of this module
        self.name: str = function.__name__ if name is None else name
        self.queue: str = jobs._client.name  # noqa: SLF001 - of this module
        for option in "backoff", "max_backoff", "time_limit":
            if policy.get(option) is not None:
                policy[option] = to_seconds(option, policy[option])
        self.per_key, self.policy = per_key, Policy(**policy)
        self._jobs: Any = jobs
        self.parameters = signature_of(function)
        check_name("the name of a task", self.name)
        check_number("per_key", per_key, 1, COUNT_MAX)
        check_policy(vars(self.policy))
        check_concurrency(self.policy.concurrency)
        self._retries = Retries(
            self.policy.max_attempts, self.policy.backoff, self.policy.max_backoff
        )
        try:
            self.parameters.bind_partial(None)
        except TypeError:
            message = f"the task {self.name} needs a first parameter, which gets the job"
            raise TypeError(message) from None

    @property
    def is_async(self) -> bool:
        """Whether the task is an `async def`, which runs in the event loop of its worker."""
        return inspect.iscoroutinefunction(self.function)

    @property
    def is_decorated(self) -> bool:
        """Whether a decorator wraps the function, so that `parameters` are the inner function's."""
        return hasattr(self.function, "__wrapped__")

    def offer(self) -> dict[str, Any]:
        """Return what a worker tells the queue about the task."""
        return {**vars(self.policy), "per_key": self.per_key}

    def _new_run(self, lease: JobLease) -> Run:
        """Prepare to run a job of this task."""
        return Run(lease, self._retries, self.policy.time_limit)

    def _start(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Start a job with the options that are among `kwargs`."""
        options = {it: kwargs.pop(it) for it in StartOptions.__annotations__ if it in kwargs}
        given = self.parameters.bind_partial(None, *args, **kwargs).arguments
        for name in options:
            if name in self.parameters.parameters and name not in given:
                message = (
                    f"{name}= is an option of start. "
                    f"To pass it to the task, write task.start_with()({name}=...)"
                )
                raise TypeError(message)
        return self._start_with(options, *args, **kwargs)

    def _start_with(self, options: Mapping[str, Any], /, *args: Any, **kwargs: Any) -> Any:
        """Check the arguments here, where the mistake is made, and start the job."""
        self.parameters.bind(None, *args, **kwargs)
        return self._jobs.start(self.name, args, kwargs, per_key=self.per_key, **options)

    def __repr__(self) -> str:
        """Return the names of the task and its queue."""
        return f"<Task {self.name!r} of the queue {self.queue!r}>"


class Registry:
    """The tasks of a proxy."""

    _client: Client

    @functools.cached_property
    def tasks(self) -> dict[str, BaseTask]:
        """A dict with the tasks that a worker of this proxy runs, by their names."""
        return {}

    @functools.cached_property
    def _hooks(self) -> list[Callable[[Any], Any]]:
        return []

    def around(self, hook: Hook, /) -> Hook:
        """Run code around each run of each task. Use this method as a decorator.

        >>> @jobs.around
        ... def announce(job):
        ...     print("running", job.task)
        ...     yield
        >>> with LocalJobs(jobs):
        ...     invoice.start("bob").result()
        running invoice
        'invoice for bob'

        The first registered hook is the outermost. A hook can't suppress an exception of the task.

        Args:
            hook: A function that takes the `Job`. The function is a generator that yields once, or
                returns a context manager.

        Raises:
            TypeError: The hook is an `async def`.
        """
        inner = inspect.unwrap(hook)
        if inspect.isasyncgenfunction(inner) or inspect.iscoroutinefunction(inner):
            raise TypeError("a hook can't be an async def, since it also runs in threads")
        self._hooks.append(
            contextlib.contextmanager(hook) if inspect.isgeneratorfunction(hook) else hook
        )
        return hook

    def _register(self, cls: type[BaseTask], function: Any, options: TaskOptions) -> Any:
        if function is None:
            return lambda decorated: self._register(cls, decorated, options)
        task = cls(self, function, **options)
        if self.tasks.setdefault(task.name, task) is not task:
            message = f"there is a task {task.name!r} already: give this one another name="
            raise ValueError(message)
        DEFINED.add(task)
        return task


def start_arguments(
    task: str, args: Any, kwargs: dict[str, Any] | None, per_key: int | None, options: StartOptions
) -> dict[str, Any]:
    """Return the keyword arguments of the call `start`. The id is known before its reply."""
    if not isinstance(args, list | tuple):
        message = f"args must be a list or a tuple, not {type(args).__name__}"
        raise TypeError(message)
    given = options.get("id")
    encoded = encode_for_job("the arguments", (args, kwargs or {}))
    arguments = {**options, "id": uuid.uuid4().hex if given is None else given, "encoded": encoded}
    if "delay" in options:
        arguments["delay"] = to_seconds("delay", options["delay"])
    if per_key is not None:
        arguments["per_key"] = per_key
    facts = {"trace": tracing.context()}
    if given is not None and (run := current.get()) and run.is_in_step:
        # The new job's step keys derive from this origin. The same id may later be used for another
        # job, so the origin also covers the task and the arguments.
        job = hashlib.sha256(repr((given, task, encoded)).encode()).hexdigest()
        facts["origin"] = f"step {run.step_key()} {job}"
    if any(facts.values()):
        # Beside `encoded`, `Jobs.start` reads these facts from `kwargs`.
        arguments["kwargs"] = {name: it for name, it in facts.items() if it}
    return arguments
