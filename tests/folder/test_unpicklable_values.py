"""An edit removes a value that can't be pickled, so that the corrected code can be installed."""

from __future__ import annotations

from typing import TYPE_CHECKING

from support.waiting import until

if TYPE_CHECKING:
    from support.folders import Project

SHOP = """
class Cart:
    def __init__(self):
        self.known = None
        self.visits = 0

    def remember(self, prices):
        self.known = prices.keys()
        self.visits += 1
"""

OPEN = (
    "import concoord, shop; db = concoord.open('./data', shop); cart = db.get(shop.Cart, '-a b')\n"
)


def test_advised_edit_lets_the_corrected_code_be_installed(project: Project) -> None:
    def advice_of_status() -> bool:
        status = project.command("status", "-b", "./data").stdout
        return (
            "`concoord objects edit -b ADDRESS_OR_FOLDER -- shop.Cart '-a b' known:=null`" in status
        )

    project.write("shop.py", SHOP)
    with project.running(OPEN + "cart.remember({'tea': 1})") as program:
        assert program.ask("cart.visits") == "1"
        until(advice_of_status)
    project.write("shop.py", SHOP.replace("prices.keys()", "list(prices)"))
    done = project.follow_advice(project.error(OPEN), "objects edit")
    assert done.returncode == 0, done.stderr
    corrected = "print(cart.known); cart.remember({'tea': 1}); print(cart.known, cart.visits)"
    assert project.output(OPEN + corrected) == "None\n['tea'] 2"
