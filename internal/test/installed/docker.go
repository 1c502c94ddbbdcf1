//go:build linux

package installed

import (
	"fmt"
	"os/exec"
	"testing"
)

// DockerConfig configures StartDocker. The zero value works.
type DockerConfig struct {
	// Network is the file of the network namespace to run dockerd in, or "" for that of the test.
	Network string
	// Containerd is the socket of the containerd to use. If it is empty, StartDocker starts one.
	Containerd string
	// OwnsContainerd lets dockerd start and stop its own containerd instead. The timeouts of that one are seconds,
	// and cannot be set, so it is only for make soak.
	OwnsContainerd bool
	// Flags are further flags of dockerd, such as --iptables=false.
	Flags []string
}

// NoDockerNetwork has the flags for a dockerd that changes nothing in its network.
var NoDockerNetwork = []string{"--bridge=none", "--iptables=false", "--ip-forward=false", "--ip-masq=false"}

// Docker is a running dockerd.
type Docker struct {
	*Daemon

	Address    string // of its socket
	Containerd string // socket of its containerd
	DataRoot   string
	ExecRoot   string
}

// StartDocker starts dockerd in the mount namespace of the test, and waits until it answers. As on a real machine,
// it creates the link docker0 and its rules of iptables. Only one can do so in each network.
func StartDocker(t testing.TB, config DockerConfig) *Docker {
	t.Helper()

	dir := newDir(t)
	d := &Docker{
		Address:    dir + "/docker.sock",
		Containerd: config.Containerd,
		DataRoot:   dir + "/data",
		ExecRoot:   dir + "/run",
	}

	// An empty configuration keeps dockerd from reading the machine's /etc/docker/daemon.json.
	file := dir + "/daemon.json"
	writeFile(t, file, []byte("{}"))

	flags := []string{
		"--config-file=" + file,
		"--host=unix://" + d.Address,
		"--data-root=" + d.DataRoot,
		"--exec-root=" + d.ExecRoot,
		"--pidfile=" + dir + "/docker.pid",
		"--group=root",
	}

	if config.OwnsContainerd {
		d.Containerd = d.ExecRoot + "/containerd/containerd.sock"
	} else {
		if d.Containerd == "" {
			d.Containerd = StartContainerd(t, ContainerdConfig{}).Address
		}

		flags = append(flags, "--containerd="+d.Containerd)
	}

	flags = append(flags, config.Flags...)

	newCommand := func() *exec.Cmd { return Command(config.Network, "dockerd", flags...) }
	d.Daemon = startDaemon(t, dir+"/dockerd.log", newCommand, d.check)

	return d
}

func (d *Docker) check() error {
	if err := checkSocket(d.Address); err != nil {
		return err
	}

	if out, err := d.Command("version").CombinedOutput(); err != nil {
		return fmt.Errorf("docker version: %w: %s", err, out)
	}

	return nil
}

// Command returns a command of the program docker for this daemon.
func (d *Docker) Command(args ...string) *exec.Cmd {
	return Command("", "docker", append([]string{"--host=unix://" + d.Address}, args...)...)
}

// Run runs Command and returns its output. It fails the test if docker fails.
func (d *Docker) Run(t testing.TB, args ...string) string {
	t.Helper()

	return run(t, d.Command(args...))
}
