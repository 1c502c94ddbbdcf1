"""gaps.py SEGMENT fails if the archive lacks write-ahead log between the oldest backup and SEGMENT of the primary.
Its last line, which clusterd status shows, has the times that cannot be restored. The exit code is 3 if no backup
follows the newest gap. Gaps that have ended by ACCEPT_GAPS_UNTIL do not count."""
import json
import os
import re
import subprocess
import sys
from datetime import datetime, timezone

# The arguments are a path in the archive and a local one. pg_waldump always ends with an error, at the end of the file.
PRINT_LAST_COMMIT = r"""
pgbackrest repo-get --log-level-console=off "archive/$1" | zstd --decompress >"$2"
TZ=UTC pg_waldump --rmgr Transaction "$2" 2>/dev/null | grep -oP 'COMMIT \K.{19}' | tail -n 1
rm "$2"
"""


def run(*command):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def parse_segment(name):
    """Returns the number of a segment, whatever its timeline. Segments have 16 MiB."""
    return int(name[8:16], 16) * 256 + int(name[16:24], 16)


def parse_history(history, current):
    """Returns the timelines that lead to the current one, each with the segment in which it begins."""
    timelines, begin = [], 0
    for parent, high, low in re.findall(r"^(\d+)\t(\w+)/(\w+)", history, re.M):
        timelines.append((int(parent), begin))
        begin = int(high, 16) * 256 + (int(low, 16) >> 24)

    return timelines + [(current, begin)]


def list_needed(timelines, start, end):
    """Yields the files that a recovery reads from the segment named start, up to the segment number end."""
    for number in range(parse_segment(start), end + 1):
        yield from (f"{t:08X}.history" for t, begin in timelines if begin == number and t > int(start[:8], 16))

        timeline = max(t for t, begin in timelines if begin <= number)
        yield f"{timeline:08X}{number // 256:08X}{number % 256:08X}"


def find_gaps(backups, timelines, archived, segment):
    """Yields for each backup from which no recovery reaches the next one: the backup, the files that can be replayed,
    the first missing one, and the next backup or None."""
    for backup, following in zip(backups, backups[1:] + [None]):
        end = parse_segment(following["archive"]["stop"] if following else segment)
        needed = list(list_needed(timelines, backup["archive"]["start"], end))

        missing = next((name for name in needed if name not in archived), None)
        if missing:
            yield backup, needed[: needed.index(missing)], missing, following


def find_last_commit(files, archived):
    """Returns the time of the last commit in the last few files, or 0. S3 knows only when a file has arrived."""
    for name in reversed([name for name in files[-8:] if "." not in name]):
        commit = run("bash", "-c", PRINT_LAST_COMMIT, "-", archived[name], f"/tmp/{name}")
        if commit:
            return datetime.fromisoformat(commit.strip() + "Z").timestamp()

    return 0


def format_time(seconds):
    return datetime.fromtimestamp(seconds, timezone.utc).strftime("%FT%TZ")


def main(segment):
    # The files come first: if a backup expired in between, its log would seem to be missing.
    listing = run("pgbackrest", "repo-ls", "--log-level-console=off", "--recurse", "archive")
    archived = {m[1]: m[0] for m in re.finditer(r"^.*/(\w{24}(?=-)|\w{8}\.history).*", listing, re.M)}

    # A member had other content than the archive, and nothing tells which is right. See backup-server.sh.
    conflicts = run("pgbackrest", "repo-ls", "--log-level-console=off", "conflicts")
    for name in re.findall(r"^(\w{24})-", conflicts, re.M):
        archived.pop(name, None)

    backups = json.loads(run("pgbackrest", "info", "--output=json"))[0]["backup"]

    history = run("psql", "-Atc", f"SELECT pg_read_file('pg_wal/{segment[:8]}.history', true)")
    timelines = parse_history(history, int(segment[:8], 16))
    accepted = datetime.fromisoformat(os.environ["ACCEPT_GAPS_UNTIL"]).timestamp()
    status = 0

    for backup, replayed, missing, following in find_gaps(backups, timelines, archived, segment):
        # pgBackRest restores only from a backup that has stopped before the second of the target.
        end = following and following["timestamp"]["stop"] + 1
        if end and end <= accepted:
            continue

        start = format_time(max(backup["timestamp"]["stop"], find_last_commit(replayed, archived)))
        print(f"The archive lacks {missing}{', or has it twice: see conflicts/' * (missing in conflicts)}.", file=sys.stderr)

        if not end:
            print(f"The WAL archive has a gap: no restore from {start} until the next backup.", file=sys.stderr)
            return 3

        print(f"The WAL archive has a gap: no restore from {start} to {format_time(end)}.",
              "To accept it, set backup.accept_gaps_until to its end.", file=sys.stderr)
        status = 1

    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
