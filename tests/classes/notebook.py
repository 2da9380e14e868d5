"""A class whose values the history records."""

import concoord


@concoord.recorded
class Notebook:
    def put(self, key, value):
        hash(key)

    @concoord.readonly
    def get(self, key):
        return key
