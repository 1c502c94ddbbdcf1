package mirror

import (
	"path/filepath"
	"reflect"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenMirrors(t *testing.T) {
	frozen.Each(t, "node/services.json", func(t *testing.T, a *frozen.Archive) {
		checkFrozenJournal[savedService](t, a, nodestream.Services)
		checkFrozenJournal[*api.Route](t, a, nodestream.Routes)
		checkFrozenJournal[*api.Node](t, a, nodestream.Nodes)
		checkFrozenJournal[*api.Network](t, a, nodestream.Networks)
		checkFrozenJournal[*api.AccessGroup](t, a, nodestream.AccessGroups)
	})
}

// checkFrozenJournal checks that the node reads all entries of a file.
func checkFrozenJournal[V comparable](t *testing.T, a *frozen.Archive, topic nodestream.Topic) {
	t.Helper()

	name := "node/" + topic.Name + ".json"

	want := frozen.DecodeJournal[V](t, a, name)
	if want == nil {
		return
	}

	got := readSaved(newJournal[V](filepath.Dir(a.Extract(t, name)), topic), hclog.NewNullLogger())
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: the node reads %d entries, which differ from the %d stored ones", name, len(got), len(want))
	}
}
