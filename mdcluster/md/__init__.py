"""Access to md: the drivers' interface (`driver.py`), the planner (`plan.py`) and both drivers."""
