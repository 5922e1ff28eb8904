"""Lab programs that run as `python -I -S`, and the modules that they share with the lab.
They may import only the standard library, which also keeps their start fast in a guest.
"""
