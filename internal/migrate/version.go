package migrate

import (
	"regexp"
	"strconv"
)

// firstCommitWithTodaysNames is the number of commits from which on a build has the baseline's names and types.
const firstCommitWithTodaysNames = 2186

// earlyVersionRE matches the versions of builds without a tag: a count of commits and a hash, or only the hash.
var earlyVersionRE = regexp.MustCompile(`^(?:0\.0\.0-(\d+)-g)?[0-9a-f]{7,}(?:-dirty)?$`)

// IsTooEarly reports whether a build with this version cannot decode today's objects. Such a node does not report that.
// It stays ready, and no longer follows its pods.
func IsTooEarly(version string) bool {
	match := earlyVersionRE.FindStringSubmatch(version)
	if match == nil {
		return false
	}

	commits, _ := strconv.Atoi(match[1]) // 0 for the earliest builds, which have no count

	return commits < firstCommitWithTodaysNames
}
