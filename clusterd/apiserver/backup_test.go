package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

const backedUpPath = "/v1/namespaces/default/volumes/data"

var testBackup = api.Backup{To: "s3:https://s3.test/backups", Secret: api.SecretRef{Name: "backup"}}

func TestVolumesFollowTheBackupOfTheirNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeVolume(t, c, "before", api.VolumeSpec{Size: "1Gi"})
		makeVolume(t, c, "never", api.VolumeSpec{Size: "1Gi", Backup: &api.Backup{Enabled: new(false)}})
		makeNamespace(t, c, "default", api.NamespaceSpec{Backup: &testBackup, Quota: &api.Quota{Storage: "6Gi"}})
		makeVolume(t, c, "after", api.VolumeSpec{Size: "1Gi"})

		listBackedUp := func() (names string) {
			all, _, err := client.Of(c, api.Volumes).List(t.Context(), "default", nil)
			mustSucceed(t, err)

			for _, v := range all {
				if v.Effective.Backup != nil {
					names += v.Meta.Name + " "
				}
			}

			return names
		}

		if got, want := listBackedUp(), "after before "; got != want {
			t.Errorf("got backups of %q, want %q", got, want)
		}

		wantResponse(t, s, system, "PUT", backedUpPath, `{"spec":{"size":"1Gi"}}`, 409, "only 1Gi of 6Gi")

		makeNamespace(t, c, "default", api.NamespaceSpec{})

		if got := listBackedUp(); got != "" {
			t.Errorf("got backups of %q, want none", got)
		}
	})
}

// bindToFirstNode creates the volume data, and gives it the node w1, whose identity it returns.
func bindToFirstNode(t *testing.T, c *client.Client, spec api.VolumeSpec) state.Identity {
	t.Helper()

	makeNode(t, c, "w1", "1", "1Gi")
	makeVolume(t, c, "data", spec)
	makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "data"}})
	bindPod(t, c, "a", "w1")

	return state.Identity{Role: state.RoleNode, Name: "w1"}
}

func TestRestoreOnAFullDiskStopsNoPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup, DeletionProtection: new(false)})
		wantResponse(t, s, agent, "PUT", backedUpPath+"/data", `{"status":{"data":{"size":"1Gi"}}}`, 200, "")

		restoreWith := func(free string, code int, want string) {
			t.Helper()
			wantResponse(t, s, agent, "PUT", "/v1/nodes/w1/volumes",
				`{"status":{"volumes":{"free":"`+free+`"}}}`, 200, "")
			wantResponse(t, s, system, "POST", backedUpPath+"/restore?at=11111111", "", code, want)
		}

		restoreWith("500Mi", 409, "no room")

		// The shadow and the free space of the previous data make room.
		wantResponse(t, s, agent, "PUT", backedUpPath+"/backup",
			`{"status":{"backup":{"last_good":{"id":"11111111","used_bytes":1000000}}}}`, 200, "")
		restoreWith("50Mi", 409, "no room")
		restoreWith("500Mi", 200, "restore_from")
	})
}

func TestOnlyTheNodeOfAVolumeGetsOnlyTheKnownKeysOfItsSecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = backedUpPath + "/repository"

		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup})
		wantResponse(t, s, agent, "GET", path, "", 409, "the secret in backup.secret does not exist")

		put(t, s, "/v1/namespaces/default/secrets/backup",
			`{"spec":{"data":{"RESTIC_PASSWORD":"hunter2","RESTIC_PASSWORD_COMMAND":"reboot"}}}`, 201)

		_, got := call(s, agent, "GET", path, "")
		if !strings.Contains(got, "hunter2") || !strings.Contains(got, "/backups/default/data") ||
			strings.Contains(got, "reboot") {
			t.Errorf("got %s, want the repository and the password, but no command", got)
		}

		wantResponse(t, s, system, "GET", path, "", 403, "only its node")
		wantResponse(t, s, agent, "GET", path+"?for=restore", "", 409, "no restore")
	})
}

func TestVolumeThatWaitsForARestoreIsNeverEmpty(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", From: &api.VolumeFrom{BackupOf: "old"}})
		report := func(data string, code int, want string) {
			t.Helper()
			wantResponse(t, s, agent, "PUT", backedUpPath+"/data", `{"status":{"data":`+data+`}}`, code, want)
		}

		report(`{"size":"1Gi","new":true}`, 409, "not created empty")
		report(`{"size":"1Gi","new":true,"restored":{"id":"first"}}`, 200, "first")
		report(`{"size":"1Gi","restored":{"id":"forged"}}`, 200, "first")

		wantResponse(t, s, system, "PUT", backedUpPath, `{"spec":{"size":"1Gi","from":{"backup_of":"new"}}}`,
			422, "is protected")

		wantResponse(t, s, system, "POST", backedUpPath+"/restore", "", 409, "is protected")
		wantResponse(t, s, system, "DELETE", backedUpPath+"/protection", "", 200, "")
		wantResponse(t, s, system, "POST", backedUpPath+"/restore?at=yesterday", "", 400, "must be latest")
		wantResponse(t, s, system, "POST", backedUpPath+"/restore", "", 200, "restore_from")
		wantResponse(t, s, system, "DELETE", backedUpPath, "", 409, "clusterd unprotect") // the restore has ended that

		id := must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t).Status.DataID
		report(`{"id":"`+id+`","size":"1Gi","new":true}`, 409, "not created empty")
		wantResponse(t, s, agent, "PUT", backedUpPath+"/backup", `{"status":{"backup":{}}}`, 412, "other data")
	})
}

func TestRestoreThatCannotSucceedStopsNoPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = backedUpPath + "/restore"

		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup, DeletionProtection: new(false)})
		wantResponse(t, s, agent, "PUT", backedUpPath+"/data", `{"status":{"data":{"size":"1Gi"}}}`, 200, "")
		wantResponse(t, s, system, "POST", path, "", 409, "no good backup yet")

		wantResponse(t, s, agent, "PUT", backedUpPath+"/backup",
			`{"status":{"backup":{"kept":[{"id":"11111111","time":"1999-12-31T12:00:00Z"}]}}}`, 200, "")
		wantResponse(t, s, system, "POST", path+"?at=22222222", "", 409, "no backup with the ID")
		wantResponse(t, s, system, "POST", path+"?at=1999-12-31T11:59:59Z", "", 409, "no backup up to")
		wantResponse(t, s, system, "POST", path+"?at=1999-12-31T12:00:00Z", "", 200, "restore_from")
	})
}

func TestRestoreStaysOffNodesThatTheNamespaceMayNotUse(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup})
		makeNode(t, c, "w2", "1", "1Gi")

		for _, node := range []string{"w1", "w2"} {
			put(t, s, "/v1/nodes/"+node, `{"spec":{"taints":{"team":"other"}}}`, 200)
		}

		restoreOn := func(node string, code int, want string) {
			t.Helper()
			wantResponse(t, s, system, "PUT", backedUpPath+"-on-"+node,
				`{"spec":{"size":"1Gi","node":"`+node+`","from":{"backup_of":"data"}}}`, code, want)
		}

		restoreOn("w1", 201, "")
		restoreOn("w2", 422, "tolerate")
		wantResponse(t, s, system, "POST", backedUpPath+"/restore?node=w2", "", 422, "tolerate")

		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{Tolerate: []string{"team"}}})
		restoreOn("w2", 201, "")
	})
}

func TestPlanWarnsOfBackupsOnNodesThatTrackNoChanges(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		put(t, s, "/v1/nodes/w1/status", `{"status":{"lacks":{"change_tracking":"no BTF"}}}`, 200)

		for node, want := range map[string]bool{"": true, "w1": true, "w2": false} {
			v := &api.Volume{Meta: api.Meta{Namespace: "default", Name: "data"}}
			v.Spec = api.VolumeSpec{Size: "1Gi", Node: node, Backup: &testBackup}

			warnings := must(client.Edit(c, api.Volumes).Plan(t.Context(), v, nil))(t).Warnings
			if got := len(warnings) == 1 && warnings[0].Reason == api.WarnLongFreeze; got != want {
				t.Errorf("node %q: got %+v, want a warning: %t", node, warnings, want)
			}
		}
	})
}

func TestVolumeWaitsWhileItsRepositoryMayHaveNewerData(t *testing.T) {
	const newer = `,"newer":{"id":"11111111"}`

	from := &api.VolumeFrom{BackupOf: "seed"}

	for name, tc := range map[string]struct {
		from                 *api.VolumeFrom
		result, action, want string
	}{
		"backups":               {nil, newer, "/restore", `"restore_from":{"backup_of":"data"`},
		"backups beside from":   {from, newer, "/restore", `"restore_from":{"backup_of":"data"`},
		"from is confirmed":     {from, newer, "/keep", `"state":"released"`},
		"unreadable repository": {from, `,"error":"down"`, "/keep", `"state":"released"`},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, c *client.Client) {
				agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup, From: tc.from})
				check := `{"generation":1,"ended_at":"2000-01-01T00:00:00Z"` + tc.result + `}`

				wantResponse(t, s, agent, "PUT", backedUpPath+"/backup",
					`{"status":{"backup":{"check":`+check+`}}}`, 200, "")
				wantResponse(t, s, agent, "PUT", backedUpPath+"/data",
					`{"status":{"data":{"size":"1Gi","new":true,"restored":{"id":"2"}}}}`, 409, "is unavailable")

				pod := must(client.Of(c, api.Pods).Get(t.Context(), "default", "a"))(t)
				if got, want := pod.Meta.IsDeleting(), tc.result == newer; got != want {
					t.Errorf("the waiting pod is replaced: got %t, want %t", got, want)
				}

				wantResponse(t, s, system, "POST", backedUpPath+tc.action, "", 200, tc.want)
			})
		})
	}
}

// TestChoiceOfDataEndsAHold lets a node report other data and a newer backup after each choice. Only the adoption by a
// volume without working data needs a second choice, because its user has not seen that backup.
func TestChoiceOfDataEndsAHold(t *testing.T) {
	for _, choices := range []string{
		"keep", "restore", "accept-empty", "adopt keep", "adopt keep adopt", "adopt restore?at=11111111",
		"restore adopt keep", "accept-empty adopt keep",
	} {
		t.Run(choices, func(t *testing.T) {
			bubble(t, func(t *testing.T, s *Server, c *client.Client) {
				agent := bindToFirstNode(t, c, api.VolumeSpec{
					Size:               "1Gi",
					Backup:             &testBackup,
					From:               &api.VolumeFrom{BackupOf: "seed"},
					DeletionProtection: new(false),
				})
				get := func() *api.Volume {
					return must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t)
				}
				reportOtherData := func() *api.Cause {
					v := get()
					v.Status.Backup.ID = api.VolumeDataID(v)
					v.Status.Backup.Check = api.BackupCheck{
						Request:    v.Status.Hold.CheckID,
						Generation: v.Meta.Generation,
						EndedAt:    api.Now(),
						Newer:      api.BackupInfo{ID: "11111111"},
					}
					wantResponse(t, s, agent, "PUT", backedUpPath+"/backup", string(state.Marshal(v)), 200, "")

					twin := api.StoredVolume{ID: api.NewUID(), Namespace: "default", Name: "data"}
					reportVolumes(t, s, "w1", api.NodeVolumes{Orphaned: []api.StoredVolume{twin}})
					node := must(client.Of(c, api.Nodes).Get(t.Context(), "", "w1"))(t)

					return volumehold.Find(get(), []*api.Node{node})
				}

				if reportOtherData() == nil {
					t.Fatal("got no hold before the choice, want one")
				}

				put(t, s, backedUpPath+"/status",
					`{"status":{"phase":"lost","node":"w1","hold":{"state":"earlier_data"}}}`, 200)

				sequence := strings.Fields(choices)

				for i, choice := range sequence {
					needsSecondChoice := choice == "adopt" && i < len(sequence)-1

					if choice == "adopt" {
						choice += "?node=w1"
					}

					wantResponse(t, s, system, "POST", backedUpPath+"/"+choice, "", 200, "")

					if get().Status.Node == "" { // accept-empty leaves the node to the next pod
						agent = system
					}

					if hold := reportOtherData(); (hold != nil) != needsSecondChoice {
						t.Fatalf("after %s: got the hold %+v, want one: %v", choice, hold, needsSecondChoice)
					}
				}
			})
		})
	}
}

func TestKeepConfirmsOneChangeWithoutAWrite(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup})
		put(t, s, backedUpPath+"/data", `{"status":{"data":{"size":"1Gi"}}}`, 200)

		wantAlarm := func(when string, want bool) {
			t.Helper()

			v := must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t)
			if got := api.DescribeBackupAlarm(v); (got != "") != want {
				t.Errorf("%s: got the alarm %q, want one: %t", when, got, want)
			}
		}

		for _, id := range []string{"11111111", "22222222"} {
			wantResponse(t, s, agent, "PUT", backedUpPath+"/backup",
				`{"status":{"backup":{"changed_after":{"id":"`+id+`"}}}}`, 200, "")
			wantAlarm("after a change", true)
			wantResponse(t, s, system, "POST", backedUpPath+"/restore", "", 409, "--at "+id)

			wantResponse(t, s, system, "POST", backedUpPath+"/keep", "", 200, "")
			wantAlarm("after keep", false)
		}
	})
}

func TestSecretOfThePlatformOpensOnlyTheRepositoriesOfTheNamespace(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = backedUpPath + "/repository"

		granted := &api.Backup{To: testBackup.To, Secret: api.SecretRef{Namespace: "platform", Name: "backup"}}

		makeNamespace(t, c, "platform", api.NamespaceSpec{})
		makeNamespace(t, c, "default", api.NamespaceSpec{Backup: granted})
		put(t, s, "/v1/namespaces/platform/secrets/backup", `{"spec":{"data":{"RESTIC_PASSWORD":"hunter2"}}}`, 201)

		agent := bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi"})
		wantResponse(t, s, agent, "GET", path, "", 200, "hunter2")

		const secret = `"secret":{"namespace":"platform","name":"backup"}`

		for repository, code := range map[string]int{
			granted.To + "/default/old":               200,
			granted.To + "/bank/db":                   422,
			granted.To + "/default-2/db":              422,
			granted.To + "/default/bank/db":           422,
			"s3:https://evil.test/backups/default/db": 422,
		} {
			put(t, s, backedUpPath, `{"spec":{"size":"1Gi","from":{`+secret+`,"repository":"`+repository+`"}}}`, code)
		}

		wantResponse(t, s, agent, "GET", path+"?for=restore", "", 200, "hunter2")
		wantResponse(t, s, system, "PUT", backedUpPath,
			`{"spec":{"size":"1Gi","backup":{"secret":{"namespace":"platform","name":"db"},"to":"`+granted.To+`"}}}`,
			422, "may not use that secret")

		makeNamespace(t, c, "default", api.NamespaceSpec{})
		wantResponse(t, s, agent, "GET", path+"?for=restore", "", 409, "may not use that secret")

		wantResponse(
			t,
			s,
			system,
			"PUT",
			"/v1/namespaces/default-pr",
			`{"spec":{"preview_of":"default","backup":{"secret":{"namespace":"platform","name":"backup"},"to":"s3:https://evil.test/b"}}}`,
			422,
			"in the preview itself",
		)
	})
}

func TestPlanWarnsOfFewerBackups(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		makeNamespace(t, c, "shop", api.NamespaceSpec{Backup: &testBackup})

		for name, tc := range map[string]struct {
			secret api.SecretRef
			keep   *api.BackupKeep
			want   api.WarningReason
		}{
			"period added":      {testBackup.Secret, &api.BackupKeep{Monthly: new(12)}, ""},
			"period off":        {testBackup.Secret, &api.BackupKeep{Daily: new(0)}, api.WarnFewerBackups},
			"team's secret":     {api.SecretRef{Name: "other"}, nil, ""},
			"platform's secret": {api.SecretRef{Namespace: "platform", Name: "backup"}, nil, ""},
		} {
			ns := &api.Namespace{Meta: api.Meta{Name: "shop"}}
			ns.Spec.Backup = &api.Backup{To: testBackup.To, Secret: tc.secret, Keep: tc.keep}

			var got api.WarningReason
			for _, w := range must(client.Edit(c, api.Namespaces).Plan(t.Context(), ns, nil))(t).Warnings {
				got += w.Reason
			}

			if got != tc.want {
				t.Errorf("%s: got the warning %q, want %q", name, got, tc.want)
			}
		}
	})
}
