package provider_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// testRevision checks that the revision is unknown in just those plans whose apply changes the pod template, although
// each apply also changes the defaults of the namespace, and the tag moves.
func testRevision(t *testing.T, c *cluster, registry *pushedImages) {
	const namespace = "revision"

	c.putNamespace(t, namespace, api.NamespaceSpec{})
	digest := registry.push("rev:1", 100)

	app := newReleasedResource(t, c, "clusterd_app", "web")
	app.base["namespace"] = newString(namespace)

	config := attrs{"image": newString("rev:1")}
	app.converge(config)

	for i, step := range []struct {
		attribute string
		value     tftypes.Value
		replaces  bool
	}{
		{"labels", newSingleMap("team", newString("a")), false},
		{"replicas", newNumber(2), false},
		{"cpu", newString(string(api.DefaultCPU)), false},
		{"cpu", tftypes.NewValue(tftypes.String, nil), true},
		{"replicas", newNumber(3), false},
		{"pull", newString(api.PullIfAbsent), false},
		{"image", newString("rev:1@" + digest), false},
		{"cpu", newString(string(api.DefaultCPU)), true},
		{"env", newSingleMap("A", newString("1")), true},
		{"image", newString("rev:1"), true},
		{"ignore_image_changes", tftypes.NewValue(tftypes.Bool, true), false},
		{"image", newString("rev:2"), false},
	} {
		config[step.attribute] = step.value
		before := c.getApp(t, namespace, "web").Effective.TemplateRevision()
		planned := app.planChange(config)

		defaults := api.Defaults{CPU: api.CPU(fmt.Sprint(200+i, "m")), Memory: api.Memory(fmt.Sprint(200+i, "Mi"))}
		c.putNamespace(t, namespace, api.NamespaceSpec{Defaults: &defaults})
		registry.push("rev:1", 101+i)

		app.applyPlan(planned, config)
		app.requireEmptyPlan(config)

		isShown := !planned["revision"].IsKnown()
		isReplaced := before != c.getApp(t, namespace, "web").Effective.TemplateRevision()

		if isShown != step.replaces || isReplaced != step.replaces {
			t.Errorf("step %d, %s: new revision planned: %t, applied: %t, want %t",
				i, step.attribute, isShown, isReplaced, step.replaces)
		}
	}

	for name, wantKnown := range map[string]bool{"replicas": true, "labels": true, "env": false, "args": false} {
		unknown := maps.Clone(config)
		unknown[name] = tftypes.NewValue(app.state[name].Type(), tftypes.UnknownValue)

		if got := app.planChange(unknown)["revision"].IsKnown(); got != wantKnown {
			t.Errorf("unknown %s: the revision is known: %t, want %t", name, got, wantKnown)
		}
	}
}

// testReverts checks the warning about edits of a spec, of labels and of a secret's values, and about a deletion.
func testReverts(t *testing.T, c *cluster) {
	const summary = "reverts a change made outside Terraform"

	declared := newSingleMap("key", newString("private-1"))
	edited := map[string]string{"key": "private-2"}
	meta := api.Meta{Namespace: "default", Name: "edited"}

	configs := client.Of(c.Client(), api.Configs)
	editConfig := func() error {
		config := &api.Config{Meta: meta, Spec: api.ConfigSpec{Data: edited}}
		config.Meta.Labels = edited
		_, err := configs.Put(t.Context(), config)

		return err
	}
	editSecret := func() error {
		secret := &api.Secret{Meta: meta, Spec: api.SecretSpec{Data: edited}}
		_, err := client.Of(c.Client(), api.Secrets).Put(t.Context(), secret)

		return err
	}
	remove := func() error { return configs.Delete(t.Context(), "default", "removed", "") }

	for _, test := range []struct {
		kind, name, attribute string
		edit                  func() error
		want                  string
	}{
		{"clusterd_config", "edited", "data", editConfig, "changed data.key, labels.key at 2"},
		{"clusterd_secret", "edited", "data_wo", editSecret, "changed the values at 2"},
		{"clusterd_config", "removed", "data", remove, "deleted it at 2"},
	} {
		config := attrs{test.attribute: declared}
		r := newReleasedResource(t, c, test.kind, test.name)
		r.converge(config)

		if err := test.edit(); err != nil {
			t.Fatal(err)
		}

		for range 2 { // the second plan is one after apply -refresh-only
			if r.state != nil {
				r.plugin = r.startNext(c.buildSettings())
				r.refresh()
			}

			r.planChange(config)

			isNamed := strings.Count(r.warnings, summary) == 1 && strings.Contains(r.warnings, test.want)
			if !isNamed || strings.Contains(r.warnings, "private") {
				t.Errorf("%s: got %q, want one warning with %q and no value", test.kind, r.warnings, test.want)
			}
		}

		r.converge(config)
		r.planChange(attrs{test.attribute: newSingleMap("key", newString("next"))})

		if r.warnings != "" {
			t.Errorf("%s: got %q after the revert, want no warning", test.kind, r.warnings)
		}
	}
}
