"""A class for the tests of transactions."""

import os
import uuid

import teller

import concoord


class Ledger(teller.Account):
    def withdraw(self, amount):
        self.balance -= amount
        if self.balance < 0:
            raise teller.Overdrawn(concoord.object_name())
        return self.balance

    def draw(self):
        return uuid.uuid4()

    def echo(self, size):
        return bytes(size) if size else object()

    def crash(self):
        os._exit(1)

    def take(self):
        self.token = concoord.fencing_token()
        return self.token, concoord.caller().session

    def __concoord_guards__(self, token):
        return token == self.token

    def peek(self, name):
        return concoord.get(Ledger, name).get_balance()

    @concoord.atomic
    def give(self, name, amount):
        concoord.get(Ledger, name).deposit(amount)

    @concoord.readonly
    def get_balance(self):
        return self.balance
