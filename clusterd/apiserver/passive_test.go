package apiserver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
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

		wantResponse(t, s, nodeW1, "PUT", backedUpPath+"/backup",
			`{"status":{"backup":{"run":{"reason":"backup_failed"}}}}`, 200, "")

		for range 2 {
			wantResponse(t, s, system, "POST", api.ActivatePath, "", 200, "")
			wantResponse(t, s, system, "GET", backedUpPath, "", 200, `"intent":{"backup":`)
			wantResponses(200, "")
		}

		const job = "/v1/namespaces/shop/jobs/bill"

		put(t, s, job, `{"spec":{"image":"bill:1","schedule":"@daily"}}`, 201)
		put(t, s, job+"/status", `{"status":{"schedule":"@daily UTC","scheduled_until":"1999-01-01T00:00:00Z"}}`, 200)

		// The snapshot of a passive cluster is restored with --activate.
		restart(new(api.Now()))
		restart(&time.Time{})
		wantResponses(200, "")
		wantResponse(t, s, system, "GET", job, "", 200, `"scheduled_until":"`+api.Now().Format(time.DateOnly))
	})
}

// TestOlderDataIsCheckedAgainstBackups takes the ways on which a volume can get data without its newest backup.
func TestOlderDataIsCheckedAgainstBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Store: NewMemoryStore(), Keys: must(keys.New("test"))(t)}
		defer cfg.Store.Close()

		s, stop := run(t, cfg)
		bindToFirstNode(t, client.InProcess(s.InProcess(system)), api.VolumeSpec{Size: "1Gi", Backup: &testBackup})
		stop()

		cfg.PassiveSince = new(api.Now())

		s, stop = run(t, cfg)
		defer stop()

		post := func(path string, wantsCheck bool) *api.Volume {
			t.Helper()
			wantResponse(t, s, system, "POST", path, "", 200, "")

			v := must(
				client.Of(client.InProcess(s.InProcess(system)), api.Volumes).Get(t.Context(), "default", "data"),
			)(
				t,
			)
			if got := volumehold.NeedsBackupCheck(v, v.Status.Backup.Check); got != wantsCheck {
				t.Errorf("after %s, the volume needs a check: got %t, want %t", path, got, wantsCheck)
			}

			return v
		}

		id := post(backedUpPath+"/restore", false).Status.DataID
		wantResponse(t, s, nodeW1, "PUT", backedUpPath+"/data",
			`{"status":{"data":{"id":"`+id+`","size":"1Gi","new":true,"restored":{"id":"1"}}}}`, 200, "")

		post(api.ActivatePath, true)
		post(backedUpPath+"/keep", true)

		reportVolumes(
			t,
			s,
			"w1",
			api.NodeVolumes{Orphaned: []api.StoredVolume{{ID: "old", Namespace: "default", Name: "data"}}},
		)
		post(backedUpPath+"/adopt", true)
	})
}
