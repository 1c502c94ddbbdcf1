package mirror

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream/streamtest"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func describeRoutes(s Snapshot[*api.Route]) string {
	var names []string
	for _, r := range s.Objects {
		names = append(names, r.Meta.Name)
	}

	return fmt.Sprint(s.IsKnown, s.Revision, names)
}

func TestCopySurvivesRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		put := func(name string) string { return streamtest.Put(nodestream.Routes, name) }
		server, objects := streamtest.New()

		var current string

		m := Open[*api.Route](objects, nodestream.Routes, dir, hclog.NewNullLogger())
		m.Subscribe(func(s Snapshot[*api.Route]) { current = describeRoutes(s) })

		expect := func(when, want, wantSaved string) {
			t.Helper()
			synctest.Wait()

			_, unused := streamtest.New()

			saved := describeRoutes(Open[*api.Route](unused, nodestream.Routes, dir, m.log).Saved())
			if current != want || saved != wantSaved {
				t.Errorf("%s: got %q and saved %q, want %q and %q", when, current, saved, want, wantSaved)
			}
		}

		go func() { _ = m.Run(t.Context()) }()
		go func() { _ = objects.Run(t.Context()) }()

		expect("at first", "false 0 []", "false 0 []")

		server.Send(put("c"), put("b"), streamtest.Bookmark(40))
		expect("after the list", "true 40 [b c]", "true 0 [b c]")

		server.Send(put("a"), streamtest.Delete(nodestream.Routes, "b"), streamtest.Bookmark(41), put("incomplete"))
		expect("after a batch", "true 41 [a c]", "true 0 [b c]")

		server.Break()
		expect("without a server", "true 41 [a c]", "true 0 [a c]")

		server.Send(streamtest.Gone)
		server.Send(streamtest.Bookmark(4))
		time.Sleep(saveInterval)
		expect("after a restore", "true 4 []", "true 0 []")

		if err := os.WriteFile(filepath.Join(dir, "routes.json"), []byte(`{"/a":`), 0o600); err != nil {
			t.Fatal(err)
		}

		expect("with a damaged file", "true 4 []", "false 0 []")
	})
}
