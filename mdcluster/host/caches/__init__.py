"""The disks' volatile write caches, which are kept switched off.

Storage that loses power under a running host drops the writes in its cache, and then answers the
next flush with success. Since Linux 6.12, md also sends a journal's commit without waiting for the
flush before it. No layer on the host can repair either, so a member's cache must be off, unless an
administrator has declared it protected.

Many disks switch their cache on again after a reset. So the daemon repeats the switch, and Linux
keeps sending flushes, which limits the damage until then.
"""
