"""A walk of an administrator's work on guests, between crashes and absences of their hosts."""
