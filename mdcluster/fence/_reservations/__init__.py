"""The parts of fencing by reservations. The method itself is in `fence/reservation.py`."""
