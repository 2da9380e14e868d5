"""Sessions with a data folder that a program drops without closing them."""

from __future__ import annotations

from support.folders import SHOP, Project
from support.waiting import until

START = """
import concoord, gc, os, shop
from concoord.proxy import LockingQueue, Lock, Map, Membership

def db():
    return concoord.open("./data", shop)

def sessions():
    gc.collect()
    names = []
    for task in os.listdir("/proc/self/task"):
        try:
            names.append(open(f"/proc/self/task/{task}/comm").read())
        except OSError:
            pass
    return names.count("concoord\\n")

def files():
    return len(os.listdir("/proc/self/fd"))
"""


def test_dropped_sessions_free_their_threads_and_sockets(project: Project) -> None:
    visit = """
def visit():
    session = db()
    with session.get(Lock, "door"):
        session.get(Map, "m").put(1, 2, ephemeral=False)
        session.jobs().start("task")
        return session.get(shop.Cart, "ada").add(1)
"""
    with project.running(START + visit) as program:
        assert program.ask("visit()") == "1"
        until(lambda: program.ask("sessions()") == "0")
        replica = project.replica()
        files = int(program.ask("files()"))
        assert program.ask("[visit() for _ in range(20)][-1]") == "21"
        until(lambda: program.ask("sessions()") == "0")
        until(lambda: int(program.ask("files()")) <= files)
        # The folder stays open, even after the last session in use is closed.
        program.ask("db().close()")
        assert project.replica() == replica


def test_dropped_session_keeps_what_it_holds(project: Project) -> None:
    holders = """
db().get(Lock, "door").acquire()
db().get(Map, "m").put("a", 1, ephemeral=True)
db().get(Map, "m").put_if_absent("b", 2, True)
db().get(Membership, "club").join("ada")
db().get(LockingQueue, "q").put(1)
db().get(LockingQueue, "q").get()
def in_transaction(session):
    with session.transaction():
        session.get(Map, "m").put("c", 3, ephemeral=True)
in_transaction(db())
states = []
session = db()
session.on_change(states.append)
cart = session.get(shop.Cart, "ada")
del session
cart.add(1)
"""
    with project.running(START + holders) as program:
        until(lambda: program.ask("sessions()") == "7")
        assert program.ask("cart.add(2)") == "2"
        assert program.ask("db().get(Lock, 'door').locked()") == "True"
        assert program.ask("sorted(db().get(Map, 'm').keys())") == "['a', 'b', 'c']"
        until(lambda: program.ask("sessions()") == "7")
        until(lambda: program.ask("states") == "['connected']")


def test_dropped_session_stays_if_a_class_can_see_its_end(project: Project) -> None:
    visits = """
    def visit(self):
        concoord.call_when_lost(concoord.caller().session, "add", "left")
"""
    project.write("shop.py", SHOP + visits)
    program = """
db().get(shop.Cart, "ada").visit()
gc.collect()
print(db().get(shop.Cart, "ada").add("next"))
"""
    assert project.output(START + program) == "1"
