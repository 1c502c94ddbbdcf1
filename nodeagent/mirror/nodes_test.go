package mirror

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func newNode(name, subnet, address string) *api.Node {
	node := &api.Node{}
	node.Meta.Name = name
	node.Effective.Subnet = subnet
	node.Status.Address = address

	return node
}

// readNodes returns the nodes that a restarted agent would find.
func readNodes(dir string) []*api.Node {
	nodes := OpenNodes(dir, hclog.NewNullLogger())
	defer nodes.Close()

	return nodes.Saved()
}

func TestNodesAreSaved(t *testing.T) {
	dir := t.TempDir()

	nodes := OpenNodes(dir, hclog.NewNullLogger())
	if got := nodes.Saved(); got != nil {
		t.Errorf("got the nodes %v from an empty directory, want nil", got)
	}

	first := newNode("w1", "10.244.1.0/24", "10.0.0.2")
	second := newNode("w2", "10.244.2.0/24", "10.0.0.3")
	withHealth := *first
	withHealth.Status.Health.Verdict = api.VerdictReady // is not saved

	nodes.Save([]*api.Node{second, &withHealth})
	nodes.Close()

	if diff := cmp.Diff([]*api.Node{first, second}, readNodes(dir)); diff != "" {
		t.Errorf("saved nodes (-want +got):\n%s", diff)
	}
}

// The next change of a node may be months away, so it must not be needed for a second attempt.
func TestFailedWriteOfNodesIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		if err := os.WriteFile(dir, nil, 0o600); err != nil { // a file in place of the directory
			t.Fatal(err)
		}

		nodes := OpenNodes(dir, hclog.NewNullLogger())
		defer nodes.Close()

		nodes.Save([]*api.Node{newNode("w1", "10.244.1.0/24", "10.0.0.2")})
		time.Sleep(time.Minute + saveInterval/2)

		if err := os.Remove(dir); err != nil {
			t.Fatal(err)
		}

		time.Sleep(saveInterval)
		synctest.Wait()

		if got := readNodes(dir); len(got) != 1 {
			t.Errorf("got %d saved nodes after the disk has recovered, want 1", len(got))
		}
	})
}
