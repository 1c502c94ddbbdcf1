package daemon

import (
	"regexp"
	"runtime/debug"
)

// version is set by the build: -ldflags "-X …/internal/daemon.version=0.1.0".
var version = ""

var (
	// releaseTag matches the tags that packaging/release/check accepts.
	releaseTag = regexp.MustCompile(`^v(\d+\.\d+\.\d+(?:-(?:alpha|beta|rc)\d+)?)$`)
	// pseudoVersion matches Go's version of a commit without a tag, and captures the commit.
	pseudoVersion = regexp.MustCompile(`\d{14}-([0-9a-f]{12})$`)
)

// Version returns the version that was set by the build, or the release that `go install` has built. Other builds
// have "dev-" and their commit, or only "dev".
func Version() string {
	if version != "" {
		return version
	}

	if info, ok := debug.ReadBuildInfo(); ok {
		return findVersion(info)
	}

	return "dev"
}

func findVersion(info *debug.BuildInfo) string {
	if match := releaseTag.FindStringSubmatch(info.Main.Version); match != nil {
		return match[1]
	}

	// No package has a pseudo-version, and apt would not sort it among the versions that make gives to commits.
	if match := pseudoVersion.FindStringSubmatch(info.Main.Version); match != nil {
		return "dev-" + match[1]
	}

	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && len(s.Value) >= 12 {
			return "dev-" + s.Value[:12]
		}
	}

	return "dev"
}

// UserAgent returns the HTTP user agent of a program of this version.
func UserAgent(program string) string { return program + "/" + Version() }
