"""A hosted class whose calls come back with a warning for their caller."""

import concoord
from concoord._values import caller_warnings


class Heckler:
    def write(self, text):
        caller_warnings.add(text)

    @concoord.readonly
    def read(self, text):
        if text:
            caller_warnings.add(text)
        return 0

    @concoord.readonly
    def fail(self, text):
        caller_warnings.add(text)
        raise KeyError(text)
