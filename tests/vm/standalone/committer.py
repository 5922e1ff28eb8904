"""A PostgreSQL client that inserts rows for ever, over the connection that its argument describes.

After each acknowledged commit it prints the row, the server's host name and the time in seconds.
"""

import ctypes
import sys
import time

PGRES_TUPLES_OK = 2
INSERT = b"insert into rows values (%d) returning pg_read_file('/etc/hostname')"


def main():
    libpq = ctypes.CDLL("libpq.so.5")
    libpq.PQconnectdb.restype = libpq.PQexec.restype = ctypes.c_void_p
    libpq.PQgetvalue.restype = ctypes.c_char_p
    while True:
        connection = ctypes.c_void_p(libpq.PQconnectdb(sys.argv[1].encode()))
        is_connected = True
        while is_connected:
            row = time.time_ns()
            result = ctypes.c_void_p(libpq.PQexec(connection, INSERT % row))
            if is_connected := libpq.PQresultStatus(result) == PGRES_TUPLES_OK:
                host = libpq.PQgetvalue(result, 0, 0).decode().strip()
                print(row, host, time.monotonic(), flush=True)
            libpq.PQclear(result)
            time.sleep(0.2)
        libpq.PQfinish(connection)


if __name__ == "__main__":
    main()
