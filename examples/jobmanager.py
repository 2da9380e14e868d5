"""A list of jobs. The methods take and return instances of a dataclass."""

from dataclasses import dataclass, replace
from typing import Any

from concoord import readonly


@dataclass(frozen=True)
class Job:
    """A job, identified by `id`."""

    name: str
    id: int
    time: float


class JobManager:
    """Jobs in the order in which they were scheduled.

    A job is a `Job`, or a dict with the key "id". An id alone stands for such a dict.
    """

    def __init__(self) -> None:
        """Start without jobs."""
        self.jobs: dict[Any, Any] = {}

    def schedule(self, job: Any) -> bool:
        """Add a job; return False if one with its id exists."""
        if _id(job) in self.jobs:
            return False
        is_whole = isinstance(job, dict) or hasattr(job, "id")
        self.jobs[_id(job)] = job if is_whole else {"id": job}
        return True

    def deschedule(self, job: Any) -> None:
        """Remove a job; raise KeyError if it does not exist."""
        del self.jobs[_id(job)]

    add_job, remove_job = schedule, deschedule

    def update(self, job: Any, key: Any, value: Any) -> None:
        """Change a field of a job, as in `update(job, "time", 5.0)`."""
        if key == "id":
            raise ValueError("a job keeps its id")
        old = self.jobs[_id(job)]
        new = {**old, key: value} if isinstance(old, dict) else replace(old, **{key: value})
        self.jobs[_id(job)] = new

    @readonly
    def list_jobs(self) -> list[Any]:
        """Return the jobs, the oldest first."""
        return list(self.jobs.values())

    @readonly
    def __len__(self) -> int:
        """Return the number of jobs."""
        return len(self.jobs)

    @readonly
    def __bool__(self) -> bool:
        """Return True, even without items."""
        return True

    @readonly
    def __contains__(self, job: Any) -> bool:
        """Return whether a job with its id exists."""
        return _id(job) in self.jobs


def _id(job: Any) -> Any:
    return job["id"] if isinstance(job, dict) else getattr(job, "id", job)
