package provision

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// emptyMachine hides the directories that the script writes, and makes the programs that change a machine log their
// calls. Its systemd-run mounts the data disk, which is /run/disk.
const emptyMachine = `for dir in /run /usr/share/keyrings /var/lib; do mount -t tmpfs tmpfs $dir; done
mkdir -p /run/systemd/system /run/bin /run/disk /run/upper /run/work /var/lib/clusterd
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
for program in apt-get dpkg systemctl; do printf '#!/bin/sh\necho "$0 $*" >>/run/calls\n' >/run/bin/$program; done
echo 'mount --bind /run/disk /var/lib/clusterd' >/run/bin/systemd-run
chmod +x /run/bin/*
PATH=/run/bin:$PATH
`

// TestScriptRunsUntilTheNodeHasJoined runs user data three times: at the first boot, after an interruption before the
// join, and at a later boot.
func TestScriptRunsUntilTheNodeHasJoined(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("unshare", "flock"))

	script, err := Script{
		Repository: &Repository{URL: "https://releases.example.com/apt", Key: []byte("key")},
		Packages:   []maintenance.Daemon{maintenance.Node},
		Version:    "1.0.0",
		Services:   []Service{{Daemon: maintenance.Node, Settings: []Setting{Text("name", "w1")}}},
	}.Render()
	if err != nil {
		t.Fatal(err)
	}

	key, _, _ := pki.FilePaths(NodeDataDir + "/" + NodeIdentityDir)

	cmd := exec.Command("unshare", "--mount", "sh", "-exc", emptyMachine+`cat >/run/user-data
sh /run/user-data
rm /run/calls /etc/clusterd/nodeagent.env
sh /run/user-data
grep 'apt-get install .*--install-recommends .*nodeagent=1.0.0' /run/calls
grep 'systemctl restart nodeagent' /run/calls
test -e /etc/clusterd/nodeagent.env

install -D /dev/null `+key+`
umount /var/lib/clusterd /var/lib/clusterd
rm /run/calls `+SourceList+`
echo edited >/etc/clusterd/nodeagent.hcl
sh /run/user-data
test ! -e /run/calls
test ! -e `+SourceList+`
grep -x edited /etc/clusterd/nodeagent.hcl`)
	cmd.Stdin = strings.NewReader(script)

	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("got %v, want that only a machine that has not joined changes:\n%s", err, out)
	}
}
