"""The data types that the core shares with the rest of the program."""
