"""What the driver's `shadow` needs of Python, to find, save and undo the changes of an object."""

from __future__ import annotations

import collections
import io
import pickle
import sys
from typing import TYPE_CHECKING, Any

from concoord._host.runtime.determinism import Apart
from concoord._host.runtime.scope import Separate
from concoord._host.state import pickling, shapes

if TYPE_CHECKING:
    from concoord._concoord import Linker


class ShadowHost:
    """The functions that a shadow calls. They hide the running call from the hooks of classes."""

    def __init__(self, name: str = "") -> None:
        """Serve the shadow of the object with this name."""
        self._name = name

    def shape(self, value: Any) -> shapes.Shape:
        """Return how the values of a class are read and written."""
        with Apart(), Separate(self._name):
            return shapes.shape_of(value)

    def refill(self, value: Any, cls: type, parts: list[Any]) -> None:
        """Give a container or an instance its earlier class and parts."""
        with Apart(), Separate(self._name):
            shapes.refill(value, cls, parts)

    def rehash(self, value: Any, cls: type, parts: list[Any]) -> None:
        """Empty a dict or a set and refill it, if the hashes that it has stored are outdated."""
        # Spare a loop over it if possible. A copy keeps the stored hashes, and a list does not.
        with Apart(), Separate(self._name):
            if cls in {dict, set} and set(value) == set(list(value)):  # noqa: C414 - see above
                return
        bases = collections.OrderedDict, dict, set
        base: Any = next(it for it in bases if issubclass(cls, it))
        base.clear(value)
        self.refill(value, cls, parts)

    def dump(self, value: Any) -> bytes:
        """Return the ordinary pickle of a value."""
        with Apart(), Separate(self._name):
            return pickling.dumps(value)

    def dump_alone(self, value: Any, linker: Linker | None) -> bytes:
        """Pickle `(value, value)`, with only the ids of the values that the linker knows."""
        with Apart(), Separate(self._name):
            if linker is None:
                return pickling.dumps((value, value))
            return pickling.dumps((value, value), persistent_id=linker.persistent_id)

    def load_linked(self, pickled: bytes, kept: list[Any]) -> Any:
        """Load a pickle whose persistent ids are positions in `kept`."""

        class Unpickler(pickle.Unpickler):
            persistent_load = staticmethod(kept.__getitem__)

        with Apart(), Separate(self._name):
            return Unpickler(io.BytesIO(pickled)).load()

    def try_loading(self, values: list[Any], keys: list[Any]) -> None:
        """Raise an error unless all these can be pickled and loaded, and the keys also hashed."""
        with Apart(), Separate(self._name):
            _, copies = pickle.loads(pickling.dumps((values, keys)))  # noqa: S301 - this process has just written the pickle
            for key in copies:
                hash(key)

    @staticmethod
    def refuse_views(values: list[Any]) -> None:
        """Raise `TypeError` if two arrays of numpy share memory. They would load as copies."""
        numpy = sys.modules.get("numpy")
        if numpy is None:
            return
        arrays = [it for it in values if isinstance(it, numpy.ndarray)]
        if all(it.base is None for it in arrays):
            return
        bounds = [numpy.lib.array_utils.byte_bounds(it) for it in arrays]
        overlapping: list[tuple[int, Any]] = []
        for (start, end), array in sorted(zip(bounds, arrays, strict=True), key=lambda it: it[0]):
            overlapping = [it for it in overlapping if it[0] > start]
            if any(numpy.shares_memory(array, other) for _, other in overlapping):
                raise TypeError(
                    "it contains a view of another array, which would load as a copy: store "
                    "view.copy(), or take the view whenever you need it"
                )
            overlapping.append((end, array))
