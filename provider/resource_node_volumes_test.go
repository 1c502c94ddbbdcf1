//go:build !race

package provider_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"
	"github.com/hashicorp/terraform-plugin-testing/terraform"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// TestNodeKeepsData checks that a machine is neither destroyed nor replaced until its volume has moved.
func TestNodeKeepsData(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}
	nodes := client.Of(c.Client(), api.Nodes)

	const (
		machine = `
resource "terraform_data" "machine" { triggers_replace = "image-1" }
resource "clusterd_node" "w1" {
  name = "w1"
  lifecycle { replace_triggered_by = [terraform_data.machine.id] }
}`
		app = `
resource "clusterd_app" "db" {
  name   = "db"
  image  = "redis:7"
  mounts = { "/data" = { volume = clusterd_volume.data.name } }
  update = { healthy_for = "0s" }
}`
		pinned = `node = "w1"`
		free   = ""
	)

	newImage := mustReplace(t, machine, "image-1", "image-2")
	createsFirst := mustReplace(
		t,
		newImage,
		"lifecycle { ",
		"lifecycle {\n create_before_destroy = true\n",
		"] }",
		"]\n}",
	)

	config := func(timeout, placement, rest string) string {
		const volume = "resource \"clusterd_volume\" \"data\" {\n  name = \"data\"\n  size = \"64Mi\"\n" +
			"  deletion_protection = false\n  %s\n}\n%s"

		return c.buildConfigWith(t, fmt.Sprintf("dependency_timeout = %q", timeout), "default",
			fmt.Sprintf(volume, placement, rest))
	}

	checkNode := func(wantsDrain bool) {
		n, err := nodes.Get(t.Context(), "", "w1")
		if err != nil || (n.Spec.Drain != nil) != wantsDrain {
			t.Fatalf("got the node %+v, %v, want it with a drain: %t", n, err, wantsDrain)
		}
	}

	refusal := matchWords("only copy of the data of volume default/data", "clusterd delete node w1 --force")

	apply(t,
		resource.TestStep{Config: config("0s", pinned, machine+app)},
		resource.TestStep{Config: config("0s", pinned, newImage+app), ExpectError: refusal},
		resource.TestStep{
			PreConfig: func() { checkNode(false) },
			Config:    config("0s", free, machine),
			// The machine still has its first image.
			ConfigPlanChecks: expectPlan("terraform_data.machine", plancheck.ResourceActionNoop),
		},
		resource.TestStep{Config: config("0s", free, ""), ExpectError: refusal}, // no other node takes the volume
		resource.TestStep{
			PreConfig:   func() { checkNode(true) },
			Config:      config("0s", free, createsFirst),
			ExpectError: matchWords("only copy of the data of volume default/data", "Remove create_before_destroy"),
		},
		resource.TestStep{
			PreConfig: func() {
				c.AddNode("w2")
				c.Await("w2 is ready", func(ctx context.Context) (bool, error) {
					n, err := nodes.Get(ctx, "", "w2")
					return err == nil && n.Status.Health.Schedulable(), err
				})
			},
			Config: config("2m", free, ""),
			Check: func(*terraform.State) error {
				v, err := client.Of(c.Client(), api.Volumes).Get(t.Context(), "default", "data")
				if err != nil || v.Status.Node != "w2" {
					t.Errorf("got the volume %+v, %v, want it on w2", v, err)
				}

				if _, err := nodes.Get(t.Context(), "", "w1"); !api.Is(err, api.NotFound) {
					t.Errorf("read the node: got %v, want that it does not exist", err)
				}

				return nil
			},
		},
	)
}

// TestNodeWithAnotherClaimKeepsData checks that the destruction of a resource also fails for a node with data that
// no longer has its claim. Terraform would destroy the machine next.
func TestNodeWithAnotherClaimKeepsData(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}
	volumes := client.Of(c.Client(), api.Volumes)

	_, err := volumes.Create(t.Context(), &api.Volume{
		Meta: api.Meta{Namespace: "default", Name: "data"},
		Spec: api.VolumeSpec{Size: "64Mi", Node: "w1"},
	})
	if err != nil {
		t.Fatal(err)
	}

	container := api.Container{
		Image:             "redis:7",
		ContainerSettings: api.ContainerSettings{Mounts: map[string]api.Mount{"/data": {Volume: "data"}}},
	}

	_, err = client.Of(c.Client(), api.Apps).Create(t.Context(), &api.App{
		Meta: api.Meta{Namespace: "default", Name: "db"},
		Spec: api.AppSpec{PodTemplate: api.PodTemplate{Container: container}},
	})
	if err != nil {
		t.Fatal(err)
	}

	c.Await("the volume is on w1", func(ctx context.Context) (bool, error) {
		v, err := volumes.Get(ctx, "default", "data")
		return err == nil && v.Status.Node == "w1", err
	})

	settings := c.buildSettings()
	settings["dependency_timeout"] = newString("0s")
	p, _ := newPlugin(t, settings)

	state := p.newValue(p.getSchema("clusterd_node").ValueType(), attrs{
		"id":    newString("w1"),
		"name":  newString("w1"),
		"claim": newString("earlier.1"),
	})

	checkRefusal := func(when, want string) {
		t.Helper()

		diags := p.change("clusterd_node", state, nil).Diagnostics

		got := formatDiagnostics(diags)
		if !slices.ContainsFunc(diags, isError) || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want an error with %q", when, got, want)
		}
	}

	checkRefusal("after a restore or a new join", "only copy of the data of volume default/data")

	if got := formatDiagnostics(p.create("clusterd_node", attrs{"name": newString("w1")}).Diagnostics); got != "" {
		t.Fatalf("manage the node in another state: got %q, want no diagnostics", got)
	}

	checkRefusal("after an adoption", "terraform state rm")
}

// TestNodeIsNotTaintedByItsDrain checks that a drain that outlasts the creation is a warning. An error would taint
// the resource, and the next apply would delete the node.
func TestNodeIsNotTaintedByItsDrain(t *testing.T) {
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}

	_, err := client.Of(c.Client(), api.Apps).Create(t.Context(), &api.App{
		Meta: api.Meta{Namespace: "default", Name: "web"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{Image: "nginx:1"}},
			Update:      &api.Update{HealthyFor: "0s"},
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	c.awaitRollouts(t, "default")

	p, _ := newPlugin(t, c.buildSettings())
	resp := p.create("clusterd_node", attrs{
		"name":     newString("w1"),
		"drain":    newStringObject("deadline", "1h"),
		"timeouts": newStringObject("create", "3s"), // also for the watch of the ready node
	})

	got := formatDiagnostics(resp.Diagnostics)
	if len(resp.Diagnostics) != 1 || !isError(resp.Diagnostics[0]) || !strings.Contains(got, "has not ended in time") {
		t.Errorf("got %q, want only an error that the drain has not ended", got)
	}

	if isNull, err := resp.NewState.IsNull(); err != nil || !isNull {
		t.Errorf("got a state (%v), want none that Terraform could taint", err)
	}
}

// TestNodeNamesMissingPermissions checks the errors for roles that cannot read nodes or volumes, and that the
// role in the guide is sufficient.
func TestNodeNamesMissingPermissions(t *testing.T) {
	requireTerraform(t)

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 1})}

	const (
		node = `resource "clusterd_node" "w1" { name = "w1" }`
		join = `
resource "clusterd_join" "w2" {
  machine        = "w2"
  labels         = { zone = "a" }
  servers        = []
  repository_url = "https://example.com"
  repository_key = ` + publicKey + "\n}"
	)

	configAs := func(role, hcl string, rules ...string) string {
		spec := api.RoleSpec{Rules: map[string]api.Rule{}}
		for i, text := range rules {
			rule, err := api.ParseRule(text)
			if err != nil {
				t.Fatal(err)
			}

			spec.Rules[fmt.Sprint("rule-", i)] = rule
		}

		_, err := client.Of(c.Client(), api.Roles).Create(t.Context(), &api.Role{
			Meta: api.Meta{Name: role},
			Spec: spec,
		})
		if err != nil {
			t.Fatal(err)
		}

		token := pki.NewUserToken()

		_, err = client.Of(c.Client(), api.Tokens).Create(t.Context(), &api.Token{
			Meta: api.Meta{Name: token.ID},
			Spec: api.TokenSpec{Roles: []string{role}, Hash: token.Hash()},
		})
		if err != nil {
			t.Fatal(err)
		}

		return mustReplace(t, c.buildConfig("default", "%s", hcl), c.Token(), token.Reveal())
	}

	apply(t,
		resource.TestStep{
			Config:      configAs("blind", node, "write nodes"),
			ExpectError: matchWords("cannot wait for the machine", "read, write and delete for nodes"),
		},
		resource.TestStep{Config: configAs("creator", node, "read,write nodes")},
		resource.TestStep{
			Config:      configAs("deleter", "", "read,write,delete nodes"),
			ExpectError: matchWords("cannot check whether it has the data of volumes", "in all namespaces"),
		},
		resource.TestStep{Config: configAs("guide", node+join,
			"read,write,delete,join nodes", "read,write,delete tokens", "read servers", "read volumes in *")},
	)
}
