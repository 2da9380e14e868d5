"""A class whose results depend on the host, unless the cluster prevents that."""

import os
import time


class Wayward:
    def __init__(self):
        self.process = None

    def note_process(self):
        self.process = os.getpid()  # concoord: ignore

    def now(self):
        return time.time()
