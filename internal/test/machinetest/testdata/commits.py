"""commits.py HOST PORT CLIENTS: each client commits rows through libpq with its defaults, and reconnects after an
error. It reports each acknowledged commit to HOST:PORT as a line with the client, the row and the time in nanoseconds.
With CLIENTS = member, one client runs in the pod of a member, and writes whenever that is a primary."""
import os, signal, socket, sys, threading, time

import psycopg2


def is_standby(connection):
    with connection, connection.cursor() as cursor:
        cursor.execute("SELECT pg_is_in_recovery() OR to_regclass('commits') IS NULL")
        return cursor.fetchone()[0]


def write(client, record):
    connection = None
    while True:
        row = time.time_ns()
        try:
            connection = connection or psycopg2.connect("")
            if clients == "member" and is_standby(connection):
                time.sleep(0.2)
                continue

            connection.cursor().execute("INSERT INTO commits VALUES (%s, %s)", (client, row))
            connection.commit()
        except psycopg2.Error as error:
            if clients != "member":
                print(f"client {client}: {error!r}\n", end="", flush=True)
            connection = None
            time.sleep(0.2)
        else:
            record.sendall(f"{client} {row} {time.time_ns()}\n".encode())
            time.sleep(0.1)


host, port, clients = sys.argv[1:]
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))

for client in [100 + int(os.environ["CLUSTERD_ORDINAL"])] if clients == "member" else range(int(clients)):
    threading.Thread(target=write, args=(client, socket.create_connection((host, port))), daemon=True).start()

signal.pause()
