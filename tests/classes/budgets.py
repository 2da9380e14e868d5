"""Hosted classes whose methods start jobs."""

import concoord
from concoord.object.jobs import Jobs


@concoord.atomic
class Tenant:
    def __init__(self):
        self.released = []
        self.is_broken = False

    def ask(self, job, on_failure="_release", delay=0):
        return concoord.start_job("q", "task", id=job, on_failure=on_failure, delay=delay)

    def ask_often(self, count):
        for number in range(count):
            concoord.start_job("q", "task", id=str(number), delay=3600)

    def give_up(self, job, *, is_undone):
        concoord.get(Jobs, "q").cancel(job)
        if is_undone:
            raise LookupError(job)

    def releases(self):
        return self.released

    def set_broken(self):
        self.is_broken = True

    def _release(self, job):
        self.released.append(job)
        if self.is_broken:
            raise ValueError(job)

    def _release_all(self):
        self.released.append("all")

    def _needs_more(self, job, amount): ...


@concoord.atomic
class Chat:
    by_tenant = concoord.Index("tenant", references=Tenant, on_remove="cascade")

    def __init__(self, tenant):
        self.tenant = tenant

    def ask(self, job):
        return concoord.start_job("q", "task", id=job)
