//go:build unix

package choice

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	for name, test := range map[string]struct {
		kind    Kind
		address string
		want    string // the runtime, or a part of the error
	}{
		"the address of a kubelet": {CRI, "unix:///run/crio//crio.sock", "cri at /run/crio/crio.sock <nil>"},
		"no address":               {Docker, "", "docker <nil>"},
		"unknown":                  {"crio", "", "must be builtin, containerd, docker or cri"},
		"address of the built-in":  {Builtin, "/run/x.sock", "needs --runtime containerd"},
		"TCP":                      {CRI, "tcp://10.0.0.1:3735", "absolute path of a socket"},
		"the socket of dockerd":    {Docker, "/var/run/docker.sock", "pods run in its containerd"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := fmt.Sprint(Parse(test.kind, test.address)); !strings.Contains(got, test.want) {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}

func TestFind(t *testing.T) {
	t.Chdir(t.TempDir()) // the paths of sockets must be short

	check := func(r Runtime, want string) {
		t.Helper()

		if got := fmt.Sprint(r.Find(".")); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", r, got, want)
		}
	}

	check(Runtime{Kind: Builtin}, "builtin <nil>")
	check(Runtime{Kind: CRI}, "no socket at "+crioSocket+" or "+containerdSocket)

	listen(t, containerdSocket)
	check(Runtime{Kind: CRI}, "cri at "+containerdSocket)
	check(Runtime{Kind: Docker}, "docker at "+containerdSocket)

	listen(t, crioSocket)
	listen(t, dockerdSocket)
	check(Runtime{Kind: CRI}, "cri at "+crioSocket)
	check(Runtime{Kind: Docker}, "docker at "+dockerdSocket)
	check(Runtime{Kind: Containerd}, "containerd at "+containerdSocket)
	check(Runtime{Kind: CRI, Address: "/other.sock"}, "cri at /other.sock")
}

// listen creates a socket below the working directory.
func listen(t *testing.T, socket string) {
	t.Helper()

	if err := os.MkdirAll(filepath.Dir("."+socket), 0o700); err != nil {
		t.Fatal(err)
	}

	listener, err := net.Listen("unix", "."+socket)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { listener.Close() })
}
