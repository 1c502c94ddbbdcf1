package controller

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestUnusedVersionsAreRemoved checks that unused versions of a config are removed, and all of them when the config
// is deleted.
func TestUnusedVersionsAreRemoved(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		configs := client.Of(tc.client, api.Configs)
		versions := client.Of(tc.client, api.Contents)
		write := func(level string) {
			c := &api.Config{
				Meta: api.Meta{Name: "web", Namespace: tc.ns},
				Spec: api.ConfigSpec{Data: map[string]string{"level": level}},
			}
			if _, err := configs.Put(tc.ctx, c); err != nil {
				t.Fatal(err)
			}
		}
		kept := func() int {
			all, _, err := versions.List(tc.ctx, tc.ns, client.By("of", "config/web"))
			if err != nil {
				t.Fatal(err)
			}

			return len(all)
		}

		for _, level := range []string{"debug", "info", "warn"} {
			write(level)
		}

		tc.waitFor("the status names the version", time.Second, func() bool {
			c, err := configs.Get(tc.ctx, tc.ns, "web")

			return err == nil &&
				c.Status.Hash == api.ConfigSpec{Data: map[string]string{"level": "warn"}}.Hash("config/web") &&
				len(c.Status.Keys) == 1
		})

		if n := kept(); n != 3 {
			t.Fatalf("%d versions are kept directly after the changes, want 3", n)
		}

		tc.waitFor("only the current version is kept", 2*time.Minute, func() bool { return kept() == 1 })

		if err := configs.Delete(tc.ctx, tc.ns, "web", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("no version is kept", 5*time.Second, func() bool { return kept() == 0 })
	})
}
