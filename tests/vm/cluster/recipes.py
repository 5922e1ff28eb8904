"""Runner for the manual's code blocks in two guests."""

import re
from concurrent.futures import ThreadPoolExecutor
from textwrap import dedent

from tests.vm.lab.boot import CHECKOUT

LIMIT_S = 400
SUBSTITUTIONS = {
    "alpha": "node1",
    "beta": "node2",
    "10.0.0.": "10.77.0.",
    "mpatha": "d1",
    "mpathb": "d2",
    "apt install": "dpkg-query -W",  # guests have the host's packages
    "fence_apc ip=pdu username=admin password=secret": "fence_lab",
}
"""The substitutions that the lab makes in the manual's code blocks, unless a test has its own."""
_HEADING_OR_BLOCK = re.compile(r"^#+ ([^\n]*)|^ *```(\w+)\n(.*?)^ *```", re.M | re.S)


def code_blocks(page, heading, substitutions=SUBSTITUTIONS):
    """Return (language, text after substitutions) for each code block under this heading."""
    (path,) = CHECKOUT.glob(page if page == "README.md" else f"docs/*/{page}")
    pattern = "|".join(map(re.escape, substitutions))
    found, inside = [], False
    for block in _HEADING_OR_BLOCK.finditer(path.read_text()):
        if block[1]:
            inside = block[1] == heading
        elif inside:
            text = re.sub(pattern, lambda word: substitutions[word[0]], dedent(block[3]))
            found.append((block[2], text))
    assert found, f"{page} has no recipe under {heading}"
    return found


def run_recipe(lab, page, heading, substitutions=SUBSTITUTIONS):
    """Run the commands and write the files under this heading. Return the commands' output."""
    printed = []
    for language, text in code_blocks(page, heading, substitutions):
        if language == "text":
            path = text.split()[1]
            for guest in lab.guests:
                guest.run(["mkdir", "-p", path.rpartition("/")[0]])
                guest.write_text(path, text)
            continue
        for line in text.replace("\\\n", "").splitlines():
            prompt, command = line.split("# ", 1)
            guests = lab.guests if prompt == "all" else [lab[prompt]]
            with ThreadPoolExecutor() as pool:
                printed += pool.map(shell, guests, [command] * len(guests))
    return "".join(printed)


def shell(guest, command, code=0, limit_s=LIMIT_S):
    done = guest.run(["bash", "-ec", command], timeout_s=limit_s, check=False, cwd="/")
    print(f"{guest.name} {done.took_s:.0f} s: {command}\n{done.out[-600:]}{done.err[-600:]}")
    assert done.rc == code, f"{guest.name}: {command}: exit code {done.rc}\n{done.out}{done.err}"
    return done.out + done.err
