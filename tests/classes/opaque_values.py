"""One object has a value that pickles itself, and another one uses its copy."""

import concoord


class Entity:
    _balance = 0

    def __hash__(self):
        return 1

    def __setstate__(self, state):
        vars(self).update(state)

    def deposit(self):
        self._balance += 1


class Shelf:
    def put(self, module, expression):
        self.value = eval(expression, vars(__import__(module)))


class Borrower:
    @concoord.atomic
    def use(self, name, statement, *, is_kept=False):
        names = {"it": concoord.get(Shelf, name).value}
        exec(statement, names)
        if is_kept:
            concoord.get(Borrower, "keeper").keep(names["it"])

    def keep(self, value):
        self.kept = value
