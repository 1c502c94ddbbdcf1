package apiserver

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/rotation"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestRotationSteps checks that a rotation of the gossip keys continues as soon as all members
// report the new keys. The previous certificate authority can only be removed when every node
// trusts the new one.
func TestRotationSteps(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		nodes := client.Of(c, api.Nodes)
		n := must(nodes.Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w1"}}))(t)
		getKeys := func() (k api.Keys) {
			code, got := call(s, system, "GET", "/v1/keys", "")
			if code != 200 || json.Unmarshal([]byte(got), &k) != nil {
				t.Fatalf("read the keys: got %d %s, want 200", code, got)
			}

			return k
		}
		reportKeys := func(ids api.KeyIDs) {
			n.Status.Keys = ids
			n = must(nodes.PutStatus(t.Context(), n))(t)
		}
		call(s, system, "PUT", "/v1/nodes/w1/health", `{"status":{"health":{"verdict":"ready"}}}`)
		start := getKeys()
		reportKeys(start.KeyIDs)
		rotate := func(what string, want int) string {
			code, got := call(s, system, "POST", "/v1/keys/"+what, "")
			if code != want {
				t.Fatalf("rotate %s: got %d %s, want %d", what, code, got, want)
			}

			return got
		}

		code, _ := call(s, state.Identity{Role: state.RoleNode, Name: "w1"}, "POST", "/v1/keys/gossip", "")
		if code != 403 {
			t.Errorf("rotation by a node: got %d, want 403", code)
		}

		rotate("frob", 422)
		rotate("gossip?forget=true", 422)
		rotate("gossip", 200)

		for step := range 2 {
			waiting := getKeys()
			time.Sleep(10 * rotation.StepDelay)

			if again := getKeys(); again.Gossip != waiting.Gossip {
				t.Fatalf("step %d began before node w1 had the keys", step)
			}

			if len(waiting.WaitingFor) != 1 || !strings.Contains(waiting.WaitingFor[0], "node w1") {
				t.Errorf("step %d waits for %q, want node w1", step, waiting.WaitingFor)
			}

			reportKeys(waiting.KeyIDs)
			time.Sleep(2 * rotation.StepDelay)
		}

		if end := getKeys(); end.Next != "" || strings.Contains(end.Gossip, ",") || end.Gossip == start.Gossip {
			t.Errorf("keys after the rotation: %+v, want one new gossip key", end)
		}

		if got := rotate("authorities?forget=true", 409); !strings.Contains(got, "only one authority") {
			t.Errorf("got %s, want the reason why the old authority is still needed", got)
		}

		rotate("authorities", 200)

		got := rotate("authorities?forget=true", 409)
		if !strings.Contains(got, "node w1 does not have the new keys yet") {
			t.Errorf("got %s, want the reason why the old authority is still needed", got)
		}

		reportKeys(getKeys().KeyIDs)
		rotate("authorities?forget=true", 200)

		if end := getKeys(); strings.Contains(end.Authorities, ",") || end.Authorities == start.Authorities {
			t.Errorf("authorities after the rotation: %s, want one new authority", end.Authorities)
		}
	})
}

// TestNoSequenceOfRotationsLosesASecret runs all sequences of three commands, one after the other.
func TestNoSequenceOfRotationsLosesASecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for sequence := range 1 << 3 {
			for step := range 3 {
				put(
					t,
					s,
					fmt.Sprint("/v1/namespaces/default/secrets/s", 3*sequence+step),
					`{"spec":{"data":{"a":"b"}}}`,
					201,
				)
				wantResponse(
					t,
					s,
					system,
					"POST",
					fmt.Sprint("/v1/keys/secrets?forget=", sequence>>step&1 == 1),
					"",
					200,
					"",
				)

				snap := must(s.cache.Latest(t.Context()))(t)
				ring := must(s.keyring.Open(snap.Get(keyring.Key)))(t).Secrets

				for _, key := range rotation.ListSealedKeys(snap) {
					must(ring.Open(strings.TrimPrefix(key, keyring.SealedPrefix), snap.Get(key).Value))(t)
				}
			}
		}
	})
}
