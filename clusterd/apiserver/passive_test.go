package apiserver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestPassiveClusterGivesNodesNoAuthority(t *testing.T) {
	key := must(sharedIdentityKey())(t)

	synctest.Test(t, func(t *testing.T) {
		const (
			identity = "/v1/namespaces/shop/pods/web/identity"
			network  = "/v1/networks/cluster"
		)

		cfg := Config{Store: NewMemoryStore(), Keys: must(keys.New("test"))(t).ReplaceIdentityKeys(key, time.Now())}
		defer cfg.Store.Close()

		s, stop := run(t, cfg)
		defer func() { stop() }()

		restart := func(passiveSince *time.Time) {
			stop()

			cfg.PassiveSince = passiveSince
			s, stop = run(t, cfg)
		}
		wantResponses := func(code int, text string) {
			t.Helper()
			wantResponse(t, s, nodeW1, "POST", identity, "", code, text)
			wantResponse(t, s, nodeW1, "GET", backedUpPath+"/repository?for=backup", "", code, text)
			wantResponse(t, s, nodeW1, "GET", backedUpPath+"/repository?for=restore", "", 200, "hunter2")
		}

		c := client.InProcess(s.InProcess(system))
		bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup, From: &api.VolumeFrom{BackupOf: "data"}})
		makeNamespace(t, c, "shop", api.NamespaceSpec{})
		issuingCluster{t, s, c}.createPod("web", api.PodSpec{App: "web"})
		put(t, s, "/v1/namespaces/default/secrets/backup", `{"spec":{"data":{"RESTIC_PASSWORD":"hunter2"}}}`, 201)
		put(t, s, network, `{"spec":{}}`, 201)
		put(t, s, network+"/external", `{"status":{"external":{"node":"w1"}}}`, 200)

		restart(new(api.Now()))
		wantResponses(409, "clusterd activate")
		wantResponse(t, s, system, "GET", "/v1/me", "", 200, `"passive":true`)
		wantResponse(t, s, system, "GET", network, "", 200, `"passive":true`)
		wantResponse(t, s, system, "GET", "/v1/namespaces/shop/pods/web/why", "", 200, "cluster_passive")

		// None of these activates it.
		put(t, s, "/v1/namespaces/default", `{"spec":{"description":"new"}}`, 200)
		put(t, s, "/v1/namespaces/default/status", `{"status":{}}`, 200)
		wantResponse(t, s, nodeW1, "POST", api.ActivatePath, "", 403, "")
		restart(nil)
		wantResponses(409, "clusterd activate")

		for range 2 {
			wantResponse(t, s, system, "POST", api.ActivatePath, "", 200, "")
			wantResponses(200, "")
		}

		// The snapshot of a passive cluster is restored with --activate.
		restart(new(api.Now()))
		restart(&time.Time{})
		wantResponses(200, "")
	})
}
