"""commits.py HOST PORT CLIENTS: each client commits rows through libpq with its defaults, and reconnects after an
error. It reports each acknowledged commit to HOST:PORT as a line with the client, the row and the time in nanoseconds."""
import socket, sys, threading, time

import psycopg2


def write(client, record):
    connection = None
    while True:
        row = time.time_ns()
        try:
            connection = connection or psycopg2.connect("")
            connection.cursor().execute("INSERT INTO commits VALUES (%s, %s)", (client, row))
            connection.commit()
        except psycopg2.Error as error:
            print(f"client {client}: {error!r}\n", end="", flush=True)
            connection = None
            time.sleep(0.2)
        else:
            record.sendall(f"{client} {row} {time.time_ns()}\n".encode())
            time.sleep(0.1)


host, port, clients = sys.argv[1:]
for client in range(int(clients)):
    threading.Thread(target=write, args=(client, socket.create_connection((host, port)))).start()
