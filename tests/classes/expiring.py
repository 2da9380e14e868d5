"""Objects whose timers become due during an outage."""

import concoord


@concoord.atomic
class Link:
    by_state = concoord.Index("state")

    def __init__(self):
        self.state = "new"

    def issue(self, seconds):
        self.state = "valid"
        concoord.call_later(seconds, "_expire")

    def issue_until(self, when):
        self.state = "valid"
        concoord.call_at(when, "_expire")

    def _expire(self):
        self.state = "expired"

    @concoord.readonly
    def look(self):
        return self.state


@concoord.atomic
class Desk:
    def __init__(self):
        self.rounds = 0
        self.opened = None

    def open(self, links, seconds):
        self.opened = concoord.log_time()
        for number in range(links):
            concoord.get(Link, str(number)).issue(seconds)
        concoord.call_later(seconds, "_go_round", seconds)

    def _go_round(self, seconds):
        self.rounds += 1
        concoord.call_later(seconds, "_go_round", seconds)

    def ask(self, name):
        return concoord.get(Link, name).look()

    def seconds_open(self):
        return concoord.log_time() - self.opened
