package daemon

import (
	"runtime/debug"
	"testing"
)

func TestOnlyAReleaseHasTheVersionOfItsModule(t *testing.T) {
	const commit = "1a2b3c4d5e6f7a8b9c0d1a2b3c4d5e6f7a8b9c0d"

	for _, c := range []struct{ name, module, revision, want string }{
		{"installed release", "v0.1.0", "", "0.1.0"},
		{"installed prerelease", "v0.2.0-rc1", "", "0.2.0-rc1"},
		{"installed commit", "v0.0.0-20260102030405-1a2b3c4d5e6f", "", "dev-1a2b3c4d5e6f"},
		{"installed commit after a prerelease", "v0.2.0-rc1.0.20260102030405-1a2b3c4d5e6f", "", "dev-1a2b3c4d5e6f"},
		{"clone at a tag", "v0.1.0", commit, "0.1.0"},
		{"changed clone at a tag", "v0.1.0+dirty", commit, "dev-1a2b3c4d5e6f"},
		{"without Git", "(devel)", "", "dev"},
	} {
		t.Run(c.name, func(t *testing.T) {
			info := &debug.BuildInfo{
				Main:     debug.Module{Version: c.module},
				Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: c.revision}},
			}

			if got := findVersion(info); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
