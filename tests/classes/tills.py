"""A class whose removal can fail in several ways."""

import concoord
from concoord.exception import RefusedError


class AuditError(RefusedError):
    pass


@concoord.atomic
class Till:
    def __init__(self):
        self.cents, self.is_audited = 0, False

    def pay(self, cents):
        self.cents += cents

    def audit(self):
        self.is_audited = True

    def remove(self, name, **options):
        return concoord.remove(concoord.get(Till, name), **options)

    @concoord.atomic
    def __concoord_removing__(self):
        cents, self.cents = self.cents, 0
        if self.is_audited:
            raise AuditError("an audit needs it")
        if cents:
            raise ValueError("the till is not empty")
