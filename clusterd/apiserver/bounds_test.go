package apiserver

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// repeatEntry returns n entries of a JSON object or list. # stands for the number of each.
func repeatEntry(n int, entry string) string {
	entries := make([]string, n)
	for i := range entries {
		entries[i] = strings.ReplaceAll(entry, "#", fmt.Sprint(i))
	}

	return strings.Join(entries, ",")
}

// TestMultipliedLimitsAreRefused has specs in which no single map or list is too long.
func TestMultipliedLimitsAreRefused(t *testing.T) {
	args := `"args":[` + repeatEntry(700, `"a"`) + `]`

	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const base = "/v1/namespaces/default/"

		put(t, s, base+"secrets/s", `{"spec":{"data":{"k":"`+strings.Repeat("x", 100_000)+`"}}}`, 201)

		for want, spec := range map[string]string{
			"at most 1200, got 2103":            `"init":[` + repeatEntry(3, `{"name":"c#",`+args+`}`) + `]`,
			"keys must have at most 1024 bytes": `"files":{"` + strings.Repeat("/a", 513) + `":{}}`,
			"at most 131072, got 132003":        `"args":["` + strings.Repeat("<", 132_000) + `"]`,
			"each pod has a copy of the spec":   `"replicas":10000,` + args,
			"at most 100 configs and secrets":   `"secrets":{` + repeatEntry(101, `"A#":"s#/k"`) + `}`,
			"at most 300 entries":               `"files":{` + repeatEntry(301, `"/#":{}`) + `}`,
			"at most 100 mounts":                `"mounts":{` + repeatEntry(101, `"/#":{"scratch":"1Mi"}`) + `}`,
			"the limit is 8Mi":                  `"files":{` + repeatEntry(90, `"/#":{"secret":"s/k"}`) + `}`,
			"raise memory to 5Mi":               `"memory":"4Mi","files":{` + repeatEntry(257, `"/#":{}`) + `}`,

			"each pod has 11 volumes": `"replicas":1000,"stateful":{},"mounts":{` +
				repeatEntry(11, `"/#":{"volume":"v#","size":"1Gi"}`) + `}`,
		} {
			body := `{"spec":{"image":"a:1",` + spec + `}}`
			wantResponse(t, s, ann, "PUT", base+"apps/a", body, 422, want)
			wantResponse(t, s, ann, "POST", base+"apps/a/plan", body, 200, want)
		}

		route := `{"spec":{"hosts":["a.test"],"service":"a","paths":{` + repeatEntry(200, `"/#":{}`) +
			`},"defaults":{"deny":[` + repeatEntry(200, `"10.0.0.#"`) + `]}}}`
		wantResponse(t, s, ann, "PUT", base+"routes/a", route, 422, "each of the 200 rules has a copy")
	})
}

func TestOversizedSpecsAreNotDecoded(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const want = "at most 1000 entries, got 1001"

		// A decoder would complain about the types.
		spec := `{"aliases":[` + repeatEntry(1001, `{}`) + `]}`
		change := proposeChange("Service default/a", spec)

		wantResponse(t, s, ann, "PUT", "/v1/namespaces/default/services/a?dry_run=true", `{"spec":`+spec+`}`, 422, want)
		wantResponse(t, s, ann, "POST", "/v1/effects", `{"changes":[`+change+`]}`, 422, want)
		wantResponse(t, s, ann, "POST", "/v1/batch", `{"writes":[`+change+`]}`, 422, want)
	})
}

// The requests of 20 plans wait for their turn without delaying other requests, and all succeed.
func TestEffectsAreQueued(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const requests = 20 * 10

		var releases []func()
		for i := range effectsLimits.Slots {
			releases = append(releases, must(s.objects.EffectsQueue.Acquire(t.Context(), fmt.Sprint(i), 1))(t))
		}

		body := `{"changes":[` + proposeChange("Config default/a", `{}`) + `]}`

		var plans sync.WaitGroup
		for range requests {
			plans.Go(func() { wantResponse(t, s, ann, "POST", "/v1/effects", body, 200, "") })
		}

		synctest.Wait()
		wantResponse(t, s, ann, "GET", "/v1/namespaces/default", "", 200, "")

		if got := s.objects.EffectsQueue.Stats().Queued; got != requests {
			t.Errorf("got %d waiting requests, want %d", got, requests)
		}

		for _, release := range releases {
			release()
		}

		plans.Wait()
	})
}

func TestEffectsEndWithTheirClient(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		node := makeNode(t, c, "w1", "1", "1Gi")
		txn := s.admission.BeginProposal(must(s.cache.Latest(t.Context()))(t), state.Caller{Identity: system})
		mustSucceed(t, admission.ProposeDeletion(txn, state.Nodes, api.Nodes.Ref("", node.Meta.Name)))

		ctx, cancel := context.WithCancel(t.Context())
		cancel()

		if _, err := s.Effects().Compute(ctx, txn, txn); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want context.Canceled", err)
		}
	})
}

// TestLimitsCountTheBytesOfUsers fills a config, a secret and an app with texts that JSON makes longer.
func TestLimitsCountTheBytesOfUsers(t *testing.T) {
	for name, unit := range map[string]string{"markup and quotes": `<a b="">`, "control characters": "\x1b"} {
		t.Run(name, func(t *testing.T) {
			fill := func(bytes int) string { return strings.Repeat(unit, bytes/len(unit)) }

			bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
				meta := api.Meta{Namespace: "default", Name: "full"}
				data := map[string]string{"file": fill(api.MaxContent)}

				config := &api.Config{Meta: meta, Spec: api.ConfigSpec{Data: data}}
				config = must(client.Of(c, api.Configs).Create(t.Context(), config))(t)

				if config.Spec.Data["file"] != data["file"] {
					t.Errorf("got %d bytes of the config back, want %d", len(config.Spec.Data["file"]), api.MaxContent)
				}

				secret := &api.Secret{Meta: meta, Spec: api.SecretSpec{Data: data}}
				must(client.Of(c, api.Secrets).Create(t.Context(), secret))(t)

				app := &api.App{Meta: meta}
				app.Spec.Image = "a:1"
				app.Spec.Files = map[string]api.File{
					"/inline": {Content: fill(api.MaxWorkloadBytes - 100)},
					"/config": {Config: "full/file"},
					"/secret": {Secret: "full/file"},
				}
				must(client.Of(c, api.Apps).Create(t.Context(), app))(t)
			})
		})
	}
}

func TestVariablesThatLinuxRefusesAreNamed(t *testing.T) {
	const base = "/v1/namespaces/default/"

	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		fits := strings.Repeat("x", 128<<10-len("CA=\x00"))
		put(t, s, base+"configs/c",
			`{"spec":{"data":{"fits":"`+fits+`","more":"x`+fits+`","part":"`+fits[9:]+`"}}}`, 201)
		put(t, s, base+"secrets/s", `{"spec":{"data":{"k":"`+fits+fits+`"}}}`, 201)

		many := `"configs":{` + repeatEntry(18, `"V#":"c/part"`) + `}`

		for want, spec := range map[string]string{
			"CA has at least 131069 bytes": `"configs":{"CA":"c/more"}`,
			"spec.sidecars.p.secrets.KEY":  `"sidecars":{"p":{"image":"a","secrets":{"KEY":"s/k"}}}`,
			"Linux allows 2097152":         many,
		} {
			wantResponse(t, s, ann, "PUT", base+"apps/a", `{"spec":{"image":"a:1",`+spec+`}}`, 422, want)
		}

		put(t, s, base+"apps/a",
			`{"spec":{"image":"a:1","configs":{"CA":"c/fits"},"files":{"/k":{"secret":"s/k"}}}}`, 201)
		put(t, s, base+"apps/b", `{"spec":{"image":"a:1","ulimits":{"stack":"unlimited"},`+many+`}}`, 201)
	})
}
