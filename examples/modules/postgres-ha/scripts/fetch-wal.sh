# fetch-wal.sh NAME PATH gets a file of the write-ahead log from the archive, for a standby that has
# been away for long. A promotion asks for several files, so it waits for a broken S3 only once.
failed=/run/member/archive-failed
[[ ! $(find $failed -mmin -1 2>/dev/null) ]] || exit 1

timeout 10 pgbackrest archive-get --io-timeout=2 "$1" "$2"
status=$?

((status <= 1)) || touch $failed # 1 means that the archive lacks the file
((status == 0))
