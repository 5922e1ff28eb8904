"""Commands on the guests of a `Proof`, and the paths that they name."""

from tests.vm.cluster.harness import TIMEOUT_S
from tests.vm.cluster.proof import ARRAY, Proof

PATH = f"/dev/md/{ARRAY}"
D1, D2, D3 = (f"/dev/mapper/d{number}" for number in range(1, 4))


def mdcadm(proof: Proof, words: str) -> None:
    """Run `mdcadm` on a random guest, and wait until the array is in sync."""
    proof.rng.choice(proof.lab.guests).run(f"mdcadm {words}", timeout_s=TIMEOUT_S)
    proof.until_in_sync()


def until_all_show(proof: Proof, text: str) -> None:
    """Wait until the array's entry in every guest's `/proc/mdstat` contains `text`."""
    shown = proof.cluster.mdstat
    proof.cluster.until(lambda: all(text in shown(n) for n in proof.names), f"all show {text}")


def run(proof, name, line, code=0):
    """Run the shell command `line` on the named guest, and require the exit code `code`."""
    proof.lab[name].run(f"{line}; rc=$?; echo exit $rc; test $rc = {code}", timeout_s=TIMEOUT_S)
