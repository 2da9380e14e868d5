"""A hosted class that publishes events, which needs cluster version 2."""

from __future__ import annotations

from depot import Depot

import concoord


class Dispatch(Depot):
    @concoord.atomic
    def accept(self, label):
        parcel = self.receive(label)
        concoord.emit(parcel)
        return parcel
