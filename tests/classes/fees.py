"""A hosted class whose timer starts jobs, for tests of their step keys after a restore."""

import concoord


class Fees:
    def plan(self, when):
        concoord.call_at(when, "_collect")

    @concoord.atomic
    def _collect(self):
        for customer in "ann", "bob", "bob":
            concoord.start_job("fees", "charge", customer)
        concoord.start_job("fees", "charge", "carol", id="carol")

    @concoord.atomic
    def collect_now(self):
        return concoord.start_job("fees", "charge", "ann")
