//go:build linux

package installed

import (
	"os/exec"
	"testing"

	"github.com/pelletier/go-toml/v2"
)

// ContainerdConfig configures StartContainerd. The zero value works.
type ContainerdConfig struct {
	// Network is the path of the network namespace in which containerd runs. Empty: that of the test.
	Network string
	// CRI enables the CRI plugin. It shares the socket, and answers a moment later than the rest.
	CRI bool
	// Settings are TOML documents in version 2 of containerd's format. Later values replace earlier ones.
	Settings []string
	// Propagation gives containerd its own mount namespace, "slave" or "private". Empty: it has that of the test.
	Propagation string
}

// Containerd is a running containerd. Its containers keep running when it stops, so the test must remove them.
type Containerd struct {
	*Daemon

	Address string // of its socket
	Root    string // directory of images and snapshots
	State   string // directory of running containers
}

// containerdSettings disable the plugins opt and nri, whose default paths are outside the test's directory. They also
// disable CRI, which criSettings enable again.
const containerdSettings = `
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri", "io.containerd.grpc.v1.cri"]

[timeouts] # a machine that stalls must not lose its containers
"io.containerd.timeout.shim.load" = "1m"
"io.containerd.timeout.shim.shutdown" = "30s"
"io.containerd.timeout.shim.cleanup" = "30s"
`

const criSettings = `
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]

[timeouts]
"io.containerd.timeout.task.state" = "1m" # at its start, the plugin kills a sandbox whose shim takes longer

[plugins."io.containerd.grpc.v1.cri"]
restrict_oom_score_adj = true # for machines without CAP_SYS_RESOURCE
`

// StartContainerd starts containerd, and waits until it answers.
func StartContainerd(t testing.TB, config ContainerdConfig) *Containerd {
	t.Helper()

	dir := newDir(t)
	c := &Containerd{Address: dir + "/containerd.sock", Root: dir + "/root", State: dir + "/state"}

	documents := []string{containerdSettings}
	if config.CRI {
		documents = append(documents, criSettings)
	}

	file := dir + "/config.toml"
	writeFile(t, file, mergeTOML(t, append(documents, config.Settings...)))

	args := []string{"containerd", "-c", file, "-a", c.Address, "--root", c.Root, "--state", c.State}
	if config.Propagation != "" {
		args = append([]string{"unshare", "--mount", "--propagation", config.Propagation}, args...)
	}

	newCommand := func() *exec.Cmd { return Command(config.Network, args[0], args[1:]...) }
	c.Daemon = startDaemon(t, dir+"/containerd.log", newCommand, func() error { return checkSocket(c.Address) })

	return c
}

// mergeTOML merges documents key by key. The "imports" setting of containerd 1.x cannot do that: it replaces all
// settings of a plugin at once.
func mergeTOML(t testing.TB, documents []string) []byte {
	t.Helper()

	all := map[string]any{}

	for _, document := range documents {
		var table map[string]any
		if err := toml.Unmarshal([]byte(document), &table); err != nil {
			t.Fatalf("settings of containerd: %v\n%s", err, document)
		}

		mergeTables(all, table)
	}

	merged, err := toml.Marshal(all)
	if err != nil {
		t.Fatal(err)
	}

	return merged
}

func mergeTables(into, from map[string]any) {
	for key, value := range from {
		existing, hasTable := into[key].(map[string]any)
		if table, isTable := value.(map[string]any); hasTable && isTable {
			mergeTables(existing, table)
		} else {
			into[key] = value
		}
	}
}
