package apiserver

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const movedPath = "/v1/namespaces/default/volumes/data"

// startMove creates the volume data with the pod a on w1, and starts the attempt m to move it to w2.
func startMove(t *testing.T, c *client.Client) {
	t.Helper()

	for _, name := range []string{"w1", "w2", "w3"} {
		makeNode(t, c, name, "1", "1Gi")
	}

	makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})
	makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "data"}})
	bindPod(t, c, "a", "w1")

	if err := setMove(t, c, api.MoveCopying, "w1"); err != nil {
		t.Fatal(err)
	}
}

func setMove(t *testing.T, c *client.Client, step api.MoveStep, node string) error {
	t.Helper()

	volumes := client.Of(c, api.Volumes)
	v := must(volumes.Get(t.Context(), "default", "data"))(t)
	v.Status.Node = node
	v.Status.Move = api.VolumeMove{Step: step, ID: "m", From: "w1", To: "w2"}
	_, err := volumes.PutStatus(t.Context(), v)

	return err
}

func callAsNode(s *Server, node, method, path, body string) int {
	code, _ := call(s, state.Identity{Role: state.RoleNode, Name: node}, method, path, body)
	return code
}

// TestCommitOfMoveIsGuarded checks what the API requires of the controller before a volume gets another node.
func TestCommitOfMoveIsGuarded(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		startMove(t, c)
		makePodWithMounts(t, c, "r", map[string]api.Mount{"/d": {Volume: "data", ReadOnly: new(true)}})

		wantError(t, setMove(t, c, api.MoveSwitching, "w1"), api.Precondition, "still used by pod a")

		pods := client.Of(c, api.Pods)
		a := must(pods.Get(t.Context(), "default", "a"))(t)
		a.Status.Phase = api.PhaseSucceeded
		must(pods.PutStatus(t.Context(), a))(t)

		if err := setMove(t, c, api.MoveSwitching, "w1"); err != nil {
			t.Fatal(err)
		}

		wantError(t, tryBind(t, c, "r", "w1"), api.Conflict, "moves from node w1 to w2")
		wantError(t, setMove(t, c, api.MoveVerifying, "w2"), api.Conflict, "no complete copy")

		const sealed = `{"status":{"copy":{"move_id":"m","phase":"sealed","field_of_a_newer_agent":1}}}`
		if code := callAsNode(s, "w1", "PUT", movedPath+"/copy", sealed); code != 200 {
			t.Fatalf("the report of the source: got %d, want 200", code)
		}

		wantError(t, setMove(t, c, api.MoveVerifying, "w3"), api.Conflict, "no complete copy")

		if err := setMove(t, c, api.MoveVerifying, "w2"); err != nil {
			t.Fatal(err)
		}

		bindPod(t, c, "r", "w2")

		if code := callAsNode(s, "w1", "POST", movedPath+"/transfer/write?move=m", ""); code != 412 {
			t.Errorf("a write to the target after the commit: got %d, want 412", code)
		}
	})
}

// The move may have failed after the snapshot, and pods may have written to the source since.
func TestRestoredClusterCommitsNoMove(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		startMove(t, c)
		put(t, s, "/v1/namespaces/default/pods/a/status", `{"status":{"phase":"succeeded"}}`, 200)
		expireVolumeReports(t, s)

		v := must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t)
		if v.Status.Move.Step != "" {
			t.Errorf("got the move %+v, want none", v.Status.Move)
		}

		const sealed = `{"status":{"copy":{"move_id":"m","phase":"sealed"}}}`

		mustSucceed(t, setMove(t, c, api.MoveSwitching, "w1"))
		wantResponse(t, s, nodeW1, "PUT", movedPath+"/copy", sealed, 200, "")
		wantError(t, setMove(t, c, api.MoveVerifying, "w2"), api.Conflict, "no complete copy")
	})
}

func TestOnlyTheSourceTakesPartInAMove(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		startMove(t, c)
		makeVolume(t, c, "other", api.VolumeSpec{Size: "1Gi"})

		const report = `{"status":{"copy":{"move_id":"m","phase":"sealed"}}}`

		for _, test := range []struct {
			node, method, path, body string
			want                     int
		}{
			{"w1", "POST", movedPath + "/transfer/write?move=m", "", 503}, // allowed, but this server has no tunnels
			{"w1", "POST", movedPath + "/transfer/write?move=old", "", 412},
			{"w1", "POST", movedPath + "/transfer/..%2F..%2Fimages?move=m", "", 404},
			{"w1", "POST", "/v1/namespaces/default/volumes/other/transfer/write?move=m", "", 403},
			{"w2", "POST", movedPath + "/transfer/write?move=m", "", 403},
			{"w3", "POST", movedPath + "/transfer/write?move=m", "", 403},
			{"w1", "PUT", movedPath + "/copy", strings.Replace(report, `"m"`, `"old"`, 1), 412},
			{"w2", "PUT", movedPath + "/copy", report, 403},
			{"w1", "PUT", movedPath + "/consent", `{"status":{}}`, 403},
			{"w2", "PUT", movedPath + "/data", `{"status":{}}`, 403},
			{"w2", "GET", movedPath, "", 200},
			{"w3", "GET", movedPath, "", 403},
			{"w3", "GET", "/v1/volumes?source=w1", "", 403},
		} {
			if got := callAsNode(s, test.node, test.method, test.path, test.body); got != test.want {
				t.Errorf("%s: %s %s: got %d, want %d", test.node, test.method, test.path, got, test.want)
			}
		}
	})
}

func TestPlanShowsWhatAMoveCopies(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		startMove(t, c)
		reportVolumes(t, s, "w3", api.NodeVolumes{Free: "100Mi"})

		for node, want := range map[string]string{
			"w1": "",
			"w2": "Copies up to 1Gi from node w1 to w2",
			"w3": "node w3 has 100Mi free",
			"w9": "until node w9 has joined",
		} {
			v := &api.Volume{
				Meta: api.Meta{Namespace: "default", Name: "data"},
				Spec: api.VolumeSpec{Size: "1Gi", Node: node},
			}

			got := ""
			for _, w := range must(client.Edit(c, api.Volumes).Plan(t.Context(), v, nil))(t).Warnings {
				got += w.Summary + ": " + w.Message
			}

			if !strings.Contains(got, want) || (want == "") != (got == "") {
				t.Errorf("node %s: got the warnings %q, want %q", node, got, want)
			}
		}
	})
}
