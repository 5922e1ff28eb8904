"""A disk whose superblock has a bad sector counts as unreachable."""

from mdcluster.members import foreign_writes

foreign_writes._require_answer = lambda reader: reader.read(4096, 4096)
