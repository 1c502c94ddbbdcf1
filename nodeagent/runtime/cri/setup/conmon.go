package setup

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/pelletier/go-toml/v2"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
)

// crioSettings has the OCI runtimes of one of CRI-O's files.
type crioSettings struct {
	Crio struct {
		Runtime struct {
			Runtimes map[string]struct {
				Type    string `toml:"runtime_type"`
				Monitor string `toml:"monitor_path"`
			}
		}
	}
}

// findConmon returns the conmon that CRI-O's settings name for its other OCI runtimes, or "". Its own packages keep
// conmon outside the PATH, and CRI-O does not start if one runtime lacks it.
func findConmon(s cri.Setup) (conmon string, err error) {
	own := cri.Settings(cri.CRIO, s)[0].Path
	dir := filepath.Dir(own)

	main := filepath.Join(dir, "../crio.conf")
	dropIns, _ := filepath.Glob(dir + "/*") // none if the directory is missing

	for _, path := range append([]string{main}, dropIns...) {
		if info, err := os.Stat(path); path == own || err != nil || info.IsDir() {
			continue
		}

		content, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}

		var settings crioSettings
		if err := toml.Unmarshal(content, &settings); err != nil {
			return "", fmt.Errorf("%s: %w", path, err)
		}

		runtimes := settings.Crio.Runtime.Runtimes
		for _, name := range slices.Sorted(maps.Keys(runtimes)) {
			if other := runtimes[name]; cmp.Or(other.Type, "oci") == "oci" { // the other types have other monitors
				conmon = cmp.Or(other.Monitor, conmon)
			}
		}
	}

	return conmon, nil
}
