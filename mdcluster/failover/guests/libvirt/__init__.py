"""Access to this host's libvirt and QEMU.

`virsh.py` calls libvirt, and `libvirt_files.py` finds its files. `domain.py` reads a guest's XML,
`local.py` lists the guests, `processes.py` finds their processes, and `last_stop.py` reads why one
has stopped.
"""
