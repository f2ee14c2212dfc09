"""Sells four times, and behaves as the id of its session says. It appends its effects to the file `steps`.

Files in $COMPAT_DIR control it. It does not begin while `gate` exists, and stands still late in its third sale while `hold`
exists. Once `upgraded` exists, the sessions `undone` and `changed` take another course in that sale.
"""

import json
import os
import time
from pathlib import Path

from rekindle_worker import DONE, Role, Undone, Worker

DIRECTORY = Path(os.environ["COMPAT_DIR"])
SALES = 4
HELD_SALE = 3
# Too large for the log of a deployment session.
PADDING = "x" * 70_000


def wait_while(name: str) -> None:
    while (DIRECTORY / name).exists():
        time.sleep(0.05)


class Shop(Role):
    state = {"sale": 1, "padding": ""}

    def __init__(self, worker: Worker) -> None:
        super().__init__(worker)
        self.scene = worker.session.removesuffix("-copy")
        self.is_upgraded = (DIRECTORY / "upgraded").exists()
        self.note("start")
        wait_while("gate")

    def round(self) -> object:
        sale = self.state["sale"]
        if sale > SALES:
            self.send("clerk", "close")
            return DONE
        self.step(f"charge-{sale}", lambda: self.note(f"charge {sale}"))
        if sale == HELD_SALE and (self.scene == "kept" or (self.scene == "undone" and not self.is_upgraded)):
            self.undoable("reserve", lambda: self.note("reserve"), about="seat")
        is_cheaper = sale == HELD_SALE and self.scene == "changed" and self.is_upgraded
        self.send("clerk", "offer", {"sale": sale, "price": 5 if is_cheaper else 10, "large": self.scene == "blob"})
        approver = self.receive().payload
        self.step(f"ship-{sale}", lambda: self.ship(sale), unknown=lambda: self.look_up(sale))
        self.output(approver)
        if sale == HELD_SALE:
            # This request is answered only when the result before it is stored.
            self.input("weather", lambda: "fine")
            self.hold()
        assert self.state["padding"] == (PADDING if self.scene == "blob" and sale > 1 else "")
        self.state = {"sale": sale + 1, "padding": PADDING if self.scene == "blob" else ""}
        return None

    def ship(self, sale: int) -> None:
        self.note(f"ship {sale}")
        if sale == HELD_SALE and self.scene == "open":
            self.hold()

    def look_up(self, sale: int) -> None:
        self.note(f"look up {sale}")
        effects = [json.loads(line) for line in (DIRECTORY / "steps").read_text().splitlines()]
        known = [(session, step, run.split()[0]) for session, step, run in effects]
        if (self.worker.session, f"ship {sale}", str(self.worker.generation)) not in known:
            self.ship(sale)

    def undo(self, step: Undone) -> None:
        self.note(f"release {step.about}")

    def hold(self) -> None:
        (DIRECTORY / f"held-{self.worker.session}").touch()
        wait_while("hold")

    def note(self, step: str) -> None:
        run = f"{self.worker.generation} {self.worker.incarnation}"
        with open(DIRECTORY / "steps", "a") as steps:
            steps.write(json.dumps([self.worker.session, step, run]) + "\n")


Shop.play()
