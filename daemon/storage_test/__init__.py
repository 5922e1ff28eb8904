"""A node's part of `mdcadm --test-storage`.

Guarantee: the test writes only to the blank LUNs that the command names.

* Only the origin, on which the command runs, opens a LUN by its name. It locks the LUN, sees that
  it is blank, and writes a mark with the test's random UUID.
* Every other write goes through a descriptor that has shown that mark (`marked.py`). A node that
  finds no mark, or finds it twice, writes nothing.
* The scratch array is created from names that lead to the marked LUNs on every voter.
* Reservations are tried only on whole LUNs that had no keys, and with keys of the test's own.

Guarantee: the LUNs become blank again. The origin stores a record before it writes a mark, and its
daemon repeats the clean-up, also after a restart, until that has succeeded.
"""
