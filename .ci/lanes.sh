# Functions that run tests and report them, for .ci/test and .ci/test-all. The caller sets mode, and make sets
# GOTESTSUM. A lane is one call of go test. Its events stay in .cache/test-results/MODE-LANE.json.

results=.cache/test-results
module=$(go list -m)
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)

mkdir -p $results
rm -f "$results/$mode"*.json

# run_lane NAME ARGUMENT... runs go test, and prints a line for each package. Without its garbage collector, the
# linker is a fifth faster.
run_lane() (
	lane=$results/$mode-$1
	shift

	{
		"$GOTESTSUM" --format pkgname --format-hide-empty-pkg --hide-summary all --jsonfile "$lane.json" -- \
			-vet off -timeout 30m -toolexec 'env GOGC=off GOMEMLIMIT=1GiB' "$@" && status=0 || status=$?
		echo $status >"$lane.status"
	} | while IFS= read -r line; do
		case $line in '' | DONE*) ;; *) printf '%s\n' "$line" ;; esac
	done

	exit "$(cat "$lane.status")"
)

# print_failures prints what this machine lacks, and the output of each test that failed.
print_failures() {
	cat "$results/$mode"-*.json | grep -o 'this test needs [^\]*' | sort | uniq -c |
		sed 's/this test needs/skipped for lack of/'
	"$GOTESTSUM" --format none --hide-summary skipped --raw-command -- cat "$results/$mode"-*.json | sed '/^DONE /d'
}

# count_tests ACTION prints how many tests and subtests ended with pass, fail or skip.
count_tests() {
	cat "$results/$mode"-*.json | grep -c "\"Action\":\"$1\",\"Package\":\"[^\"]*\",\"Test\":" || true
}

# print_totals fails if a test has failed, even if its TestMain has hidden that, or if there was none.
print_totals() {
	echo "$(count_tests pass) passed, $(count_tests fail) failed, $(count_tests skip) skipped"
	[ "$(count_tests fail)" = 0 ] || return 1
	[ "$(count_tests pass)$(count_tests skip)" != 00 ] || { echo "No test has run: check PKG and RUN." >&2; return 1; }
}
