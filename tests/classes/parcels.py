"""Objects of a chosen size."""

import select

import concoord


class Parcel:
    def __init__(self):
        self.content = b""

    def pack(self, size):
        self.content = bytes(size)

    def pack_generator(self):
        self.content = (byte for byte in b"can't be pickled")  # concoord: ignore

    @concoord.readonly
    def look(self):
        return self.content

    def hang(self):
        select.select([], [], [])  # concoord: ignore

    def announce(self):
        concoord.emit(self.content)

    @concoord.atomic
    def pack_all(self, names, size):
        for name in names:
            concoord.get(Parcel, name).pack(size)

    @concoord.atomic
    def remove_all(self, names):
        for name in names:
            concoord.remove(concoord.get(Parcel, name))

    def __concoord_removing__(self):
        if concoord.object_name() == "kept":
            raise concoord.exception.RefusedError("it is needed")
