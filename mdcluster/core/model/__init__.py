"""The data types that the core shares with the shells."""
