// Package debversion maps the versions of clusterd to those of its Debian packages. The script packaging/build
// has the same mapping, and a test there compares them.
package debversion

import (
	"regexp"
	"strings"
)

var (
	commitsAfterTag = regexp.MustCompile(`-([0-9]+)-g([0-9a-f]+)`) // as git describe adds them
	release         = regexp.MustCompile(`^[0-9].*\.`)
)

// Convert returns the version of the packages for a tag, or for the output of git describe. apt sorts the results
// like the commits: 0.1.0~rc1, 0.1.0, 0.1.0+3.g1a2b3c4. A commit without a tag sorts before all releases.
// The version of a package stays as it is.
func Convert(version string) string {
	version = strings.TrimPrefix(version, "v")
	version = commitsAfterTag.ReplaceAllString(version, "+$1.g$2")

	if clean, isDirty := strings.CutSuffix(version, "-dirty"); isDirty {
		version = clean + "+dirty"
	}

	version = strings.ReplaceAll(version, "-", "~")
	if !release.MatchString(version) {
		return "0~git." + version
	}

	return version
}
