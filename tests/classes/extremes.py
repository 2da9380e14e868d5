"""A hosted class whose calls end differently at cluster versions 1 and 2."""

from concoord.exception import NonDeterministicError


class Extremes:
    def text(self, length):
        return "x" * length

    def fail(self, length):
        raise LookupError("x" * length)

    def import_without_bytecode(self):
        """Return whether it works. The rolling upgrade blocks the cache of this package."""
        try:
            import wsgiref  # noqa: F401 - this is what the method is for
        except NonDeterministicError:
            # The message has a path, which differs between the releases.
            return False
        return True
