package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/volumes"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// reportVolumes sends the volumes on the disk of a node as its agent, and returns what the server keeps.
func reportVolumes(t *testing.T, s *Server, name string, report api.NodeVolumes) api.NodeVolumes {
	t.Helper()

	agent := client.InProcess(s.InProcess(Identity{Role: RoleNode, Name: name}))
	node := &api.Node{Meta: api.Meta{Name: name}, Status: api.NodeStatus{Volumes: report}}

	return must(client.Of(agent, api.Nodes).PutPart(t.Context(), node, "volumes"))(t).Status.Volumes
}

// expireVolumeReports changes the store as the restore of a snapshot does.
func expireVolumeReports(t *testing.T, s *Server) {
	t.Helper()
	mustSucceed(t, volumes.ExpireReports(t.Context(), s.store, nil))
}

// TestHostileVolumeReports checks that a node cannot store much, forge what users decide, or make the
// cluster forget that a volume has had data.
func TestHostileVolumeReports(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})
		makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "data"}})
		bindPod(t, c, "a", "w1")

		volumes := client.Of(c, api.Volumes)
		uid := must(volumes.Get(t.Context(), "default", "data"))(t).Meta.UID

		report := api.NodeVolumes{Outdated: true, More: 1000, Orphaned: []api.StoredVolume{
			{ID: uid},
			{ID: "../etc"},
			{ID: "odd", Namespace: "default", Name: "\x1b[2J", Size: "much", Deleting: true},
			{ID: "odd"},
		}}
		for i := range api.MaxOrphanedVolumes + 2 {
			report.Orphaned = append(report.Orphaned, api.StoredVolume{ID: fmt.Sprint(i)})
		}

		got := reportVolumes(t, s, "w1", report)
		if len(got.Orphaned) != api.MaxOrphanedVolumes || got.More != 3 || got.Outdated {
			t.Errorf("got %d volumes, %d more, outdated %t; want the limit, 3 and false",
				len(got.Orphaned), got.More, got.Outdated)
		}

		if want := (api.StoredVolume{ID: "odd"}); got.Orphaned[0] != want {
			t.Errorf("the first volume is %+v, want %+v", got.Orphaned[0], want)
		}

		const path = "/v1/namespaces/default/volumes/data/data"

		agent := state.Identity{Role: state.RoleNode, Name: "w1"}
		long := fmt.Sprintf(`{"status":{"data":{"reason":"x","message":%q}}}`, strings.Repeat("x", 9000))

		wantResponse(t, s, agent, "PUT", path, `{"status":{"data":{"size":"1Gi"}}}`, 200, "1Gi")
		wantResponse(t, s, agent, "PUT", path, long, 200, "node_error")
		wantResponse(
			t,
			s,
			agent,
			"PUT",
			path,
			`{"status":{"data":{"size":"1Gi","new":true}}}`,
			409,
			"not created again",
		)
		wantResponse(t, s, agent, "PUT", path, `{"status":{"data":{"id":"odd"}}}`, 412, "other data")

		data := must(volumes.Get(t.Context(), "default", "data"))(t).Status.Data
		if data.Size != "1Gi" || len(data.Message) > 1024 {
			t.Errorf(
				"got the size %q and a message of %d bytes, want 1Gi and at most 1024",
				data.Size,
				len(data.Message),
			)
		}
	})
}

// TestVolumeReportInOtherSpellings checks that a node cannot store an unchecked value under a name that a
// decoder takes for that of a checked field.
func TestVolumeReportInOtherSpellings(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/default/volumes/data"

		makeNode(t, c, "w1", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})
		makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "data"}})
		bindPod(t, c, "a", "w1")

		agent := state.Identity{Role: state.RoleNode, Name: "w1"}

		for _, field := range []string{
			`"SIZE":"forged"`,
			`"\u017fize":"forged"`, // the long s folds to s
			`"Reason":"forged"`,
			`"rea-son":"forged"`,
			`"_reason":"forged"`,
		} {
			wantResponse(t, s, agent, "PUT", path+"/data", `{"status":{"data":{"later":1,`+field+`}}}`, 200, "later")

			if _, got := call(s, system, "GET", path, ""); strings.Contains(got, "forged") {
				t.Errorf("%s: got %s, want no forged value", field, got)
			}
		}
	})
}

// TestAdoptAndDelete checks that only orphaned data with the volume's own name can be adopted, and that data in
// use cannot be deleted.
func TestAdoptAndDelete(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/default/volumes/logs"

		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")
		makeVolume(t, c, "logs", api.VolumeSpec{Size: "1Gi"})
		makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "logs"}})

		disk := api.NodeVolumes{Orphaned: []api.StoredVolume{
			{ID: "first", Namespace: "default", Name: "logs", Size: "1Gi"},
			{ID: "second", Namespace: "default", Name: "logs", Size: "1Gi"},
			{ID: "foreign", Namespace: "shop", Name: "logs", Size: "1Gi"},
		}}
		reportVolumes(t, s, "w2", disk)

		wantError(t, tryBind(t, c, "a", "w1"), api.Conflict, "clusterd volume adopt logs")
		wantResponse(t, s, system, "POST", path+"/keep", "", 409, "no data to keep")
		wantResponse(t, s, system, "POST", path+"/adopt", "", 409, "2 orphaned volumes")
		wantResponse(t, s, system, "POST", path+"/adopt?id=foreign", "", 409, "no node has")
		wantResponse(t, s, system, "POST", path+"/adopt?id=second", "", 409, "add --node w2")
		wantResponse(t, s, system, "POST", path+"/adopt?id=second&node=w2", "", 200, `"node":"w2"`)
		wantResponse(t, s, system, "POST", path+"/accept-empty", "", 409, "not lost")
		wantResponse(t, s, system, "DELETE", "/v1/nodes/w2/volumes?id=second", "", 409, "no orphaned volume")
		wantResponse(t, s, system, "DELETE", "/v1/nodes/w2/volumes?id=first", "", 200, "deleting")
		wantResponse(t, s, system, "POST", path+"/adopt?id=first", "", 409, "no node has")

		if got := reportVolumes(t, s, "w2", disk).Orphaned; len(got) != 2 || !got[0].Deleting || got[1].Deleting {
			t.Errorf("the next report leaves %+v, want first as deleting, and foreign", got)
		}

		bindPod(t, c, "a", "w2")

		pod := must(client.Of(c, api.Pods).Get(t.Context(), "default", "a"))(t)
		pod.Spec.VolumeIDs["logs"] = "foreign"

		if got := must(client.Of(c, api.Pods).Put(t.Context(), pod))(t).Spec.VolumeIDs["logs"]; got != "second" {
			t.Errorf("the pod has the data %q, want second", got)
		}
	})
}

// TestAdoptionNeedsConsent checks that a team cannot adopt what an earlier owner of its namespace's name has left,
// and that a protected volume keeps data that works.
func TestAdoptionNeedsConsent(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const path = "/v1/namespaces/default/volumes/db"

		makeNode(t, c, "w1", "1", "1Gi")
		makeVolume(t, c, "db", api.VolumeSpec{Size: "1Gi", DeletionProtection: new(true)})
		reportVolumes(t, s, "w1", api.NodeVolumes{Orphaned: []api.StoredVolume{
			{ID: "first", Namespace: "default", Name: "db"},
			{ID: "second", Namespace: "default", Name: "db"},
		}})

		adopt := attempt{method: "POST", path: path + "/adopt?id=first&node=w1"}
		team := must(createToken(s, "team", []api.Rule{rule("default", "volumes", "write")}))(t)
		operator := must(createToken(s, "operator", []api.Rule{rule("*", "volumes", "write")}))(t)

		if w := adopt.send(s, team); w.Code != 403 || !strings.Contains(w.Body.String(), "earlier namespace") {
			t.Errorf("with rights in one namespace: got %d %s, want 403", w.Code, w.Body)
		}

		if w := adopt.send(s, operator); w.Code != 200 {
			t.Fatalf("with rights in all namespaces: got %d %s, want 200", w.Code, w.Body)
		}

		wantResponse(t, s, system, "POST", path+"/adopt", "", 409, "clusterd unprotect volume/db")
		wantResponse(t, s, system, "DELETE", path+"/protection", "", 200, "")
		wantResponse(t, s, system, "POST", path+"/adopt", "", 200, `"data_id":"second"`)
	})
}

// A pod that kept running would write to data that no longer belongs to its volume.
func TestOtherDataReplacesThePodsOfAVolume(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi", Backup: &testBackup})
		wantResponse(t, s, system, "POST", backedUpPath+"/restore", "", 200, "")
		wantResponse(t, s, system, "GET", "/v1/namespaces/default/pods/a", "", 200, `"deleted_at"`)
	})
}

func TestVolumeAdoptsOnlyDataOnItsDeclaredNode(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w2", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi", Node: "w1"})

		twin := api.StoredVolume{ID: "twin", Namespace: "default", Name: "data"}
		reportVolumes(t, s, "w2", api.NodeVolumes{Orphaned: []api.StoredVolume{twin}})
		wantResponse(t, s, system, "POST", backedUpPath+"/adopt?node=w2", "", 409, "is declared on node w1")
	})
}

// The part of a report that is cut off may have the newest data of any volume.
func TestOnlyACompleteReportCountsAfterARestore(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		expireVolumeReports(t, s)

		var report api.NodeVolumes
		for i := range api.MaxOrphanedVolumes + 1 {
			report.Orphaned = append(report.Orphaned, api.StoredVolume{ID: fmt.Sprint(i)})
		}

		if !reportVolumes(t, s, "w1", report).Outdated {
			t.Error("after a truncated report: got a current node, want an outdated one")
		}

		report.Orphaned = report.Orphaned[1:]
		if reportVolumes(t, s, "w1", report).Outdated {
			t.Error("after a complete report: got an outdated node, want a current one")
		}
	})
}

// TestPlanWarnsOfVolumes checks that a plan names another writer, and an ordinal whose data a node has.
func TestPlanWarnsOfVolumes(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const apps = "/v1/namespaces/default/apps/"

		makeNode(t, c, "w1", "1", "1Gi")
		reportVolumes(
			t,
			s,
			"w1",
			api.NodeVolumes{Orphaned: []api.StoredVolume{{ID: "x", Namespace: "default", Name: "db-1"}}},
		)
		wantResponse(
			t,
			s,
			system,
			"PUT",
			apps+"web",
			`{"spec":{"image":"a:1","mounts":{"/f":{"volume":"files"}}}}`,
			201,
			"",
		)

		for spec, want := range map[string][]api.WarningReason{
			`"sidecars":{"s":{"image":"a:1","mounts":{"/g":{"volume":"files"}}}}`:     {api.WarnSecondWriter},
			`"mounts":{"/g":{"volume":"files","read_only":true}}`:                     nil,
			`"stateful":{},"replicas":2,"mounts":{"/d":{"volume":"db","size":"1Gi"}}`: {api.WarnLostVolume},
			`"stateful":{},"replicas":1,"mounts":{"/d":{"volume":"db","size":"1Gi"}}`: nil,
		} {
			var plan api.WritePlan

			body := json.RawMessage(`{"spec":{"image":"a:1",` + spec + `}}`)
			mustSucceed(t, c.Call(t.Context(), http.MethodPost, apps+"other/plan", nil, body, &plan))

			var got []api.WarningReason
			for _, w := range plan.Warnings {
				if w.Reason != api.WarnUnknownImage {
					got = append(got, w.Reason)
				}
			}

			if !slices.Equal(got, want) || len(plan.Errors) > 0 {
				t.Errorf("%s: got the warnings %v and errors %v, want %v", spec, got, plan.Errors, want)
			}
		}
	})
}
