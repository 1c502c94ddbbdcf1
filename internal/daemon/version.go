package daemon

import "runtime/debug"

// version is set by the build: -ldflags "-X …/internal/daemon.version=0.1.0".
var version = ""

// Version returns the version that was set by the build, or the commit, or "dev".
func Version() string {
	if version != "" {
		return version
	}

	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" && len(s.Value) >= 12 {
				return "dev-" + s.Value[:12]
			}
		}
	}

	return "dev"
}

// UserAgent returns the HTTP user agent of a program of this version.
func UserAgent(program string) string { return program + "/" + Version() }
