"""An inventory of member disks, as a program for the first release would take it."""

import copy
import csv
import io
import pickle
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, fields, replace

from mdcluster.config.settings import parse_settings
from mdcluster.metadata.scan import read_member

if __name__ == "__main__":
    with ProcessPoolExecutor(1) as pool:
        members = list(pool.map(read_member, sys.argv[1:]))
    for member in members:
        assert member == read_member(member.path) == copy.deepcopy(member)
        table = io.StringIO()
        writer = csv.DictWriter(table, [field.name for field in fields(type(member.superblock))])
        writer.writeheader()
        writer.writerow(asdict(member.superblock))
        (row,) = csv.DictReader(io.StringIO(table.getvalue()))
        for column, value in row.items():
            print(member.path, column, value)

    settings = pickle.loads(pickle.dumps(parse_settings("[resync]\nspeed_max_kib = 7\n")))
    print(replace(settings, cluster_name="other").resync.speed_max_kib)
