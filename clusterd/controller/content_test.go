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

func TestRetainedValuesEndWithTheirNamespace(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		namespaces := client.Of(tc.client, api.Namespaces)
		secrets := client.Of(tc.client, api.Secrets)

		if _, err := namespaces.Put(tc.ctx, &api.Namespace{Meta: api.Meta{Name: "team"}}); err != nil {
			t.Fatal(err)
		}

		_, err := secrets.Put(tc.ctx, &api.Secret{
			Meta: api.Meta{Namespace: "team", Name: "db"},
			Spec: api.SecretSpec{Generate: map[string]api.Generate{"password": {}}},
		})
		if err != nil {
			t.Fatal(err)
		}

		if err := secrets.Delete(tc.ctx, "team", "db", ""); err != nil {
			t.Fatal(err)
		}

		time.Sleep(10 * time.Minute)

		kept, _, err := client.Of(tc.client, api.Contents).List(tc.ctx, "team", nil)
		if err != nil || len(kept) != 1 || !api.IsRetained(kept[0]) {
			t.Fatalf("got %+v (%v), want only the retained values", kept, err)
		}

		if err := namespaces.Delete(tc.ctx, "", "team", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the namespace is removed", time.Minute, func() bool {
			_, err := namespaces.Get(tc.ctx, "", "team")
			return api.Is(err, api.NotFound)
		})
	})
}
