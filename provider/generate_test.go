//go:build !race

package provider_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// testExistingObjects imports objects of every kind with every attribute. Neither the configuration
// that Terraform generates for them nor that of clusterd export plans changes, and both contain no
// secret values.
func testExistingObjects(t *testing.T, c *cluster) {
	// The test needs a network of its own.
	c = &cluster{Cluster: testcluster.Start(t, testcluster.Config{Nodes: 3}), provider: c.provider}
	checkNetworkExport(t, c)
	ns := c.createNamespace(t)
	prepareNamespace(t, c, ns)
	createRouteTargets(t, c, ns)
	// One of the routes takes the wildcard of the namespace, so on_demand needs further hosts.
	c.changeAllow(t, ns, func(p *api.Allow) { p.Hosts = append(p.Hosts, api.AnyHost) })
	createPool(t, c, ns)
	var imports strings.Builder
	clusterScoped := []string{"node/w1", "network/cluster"}
	count := 0
	add := func(kind, id string) {
		count++
		fmt.Fprintf(&imports, "import {\n  to = %s.it%d\n  id = %q\n}\n", api.ResourceType(kind), count, id)
	}

	add("Node", "w1")
	add("Network", "cluster")

	for _, kind := range slices.Sorted(maps.Keys(attributeCases)) {
		if kind == api.Networks.Name {
			continue
		}

		s := attributeCases[kind]
		for i, change := range append([]string{"{}"}, s.changes...) {
			name := fmt.Sprintf("gen-%s-%d", strings.ToLower(kind), i)
			meta := api.Meta{Name: name}
			if s.kind.Scope == api.Namespaced {
				meta.Namespace = ns
			} else {
				clusterScoped = append(clusterScoped, kind+"/"+name)
			}

			spec := s.buildSpec(t, change, &meta)
			body := map[string]any{"kind": s.kind.Name, "meta": meta, "spec": spec}

			err := c.Client().
				Call(t.Context(), http.MethodPut, client.Path(s.kind, meta.Namespace, name), nil, body, nil)
			if err != nil {
				t.Errorf("%s %s: %v", kind, change, err)
				continue
			}

			add(kind, strings.TrimPrefix(meta.Namespace+"/"+name, "/"))
		}
	}

	c.awaitRollouts(t, ns) // the plan would change an app whose rollout is in progress
	c.Await("every job that runs once has succeeded", func(ctx context.Context) (bool, error) {
		jobs, _, err := client.Of(c.Client(), api.Jobs).List(ctx, ns, nil)

		return !slices.ContainsFunc(jobs, func(j *api.Job) bool {
			runsOnce := j.Spec.Schedule == "" && !api.Deref(j.Spec.Suspend)
			return runsOnce && j.Status.LastRun().Phase != api.RunSucceeded
		}), err
	})
	c.Await("no route has a problem that the plan would retry", func(ctx context.Context) (bool, error) {
		routes, _, err := client.Of(c.Client(), api.Routes).List(ctx, ns, nil)
		harmless := []api.Reason{"", api.ReasonIssuing, api.ReasonPodsNotReady, api.ReasonNoReplicas}

		return !slices.ContainsFunc(routes, func(r *api.Route) bool {
			return r.Status.ObservedGeneration < r.Meta.Generation || !slices.Contains(harmless, r.Status.Reason)
		}), err
	})
	check := func(w *workspace, count int, files []string, args ...string) {
		t.Helper()

		out, _ := w.terraform(append([]string{"plan"}, args...)...)
		if !isOnlyImport(out, count) {
			t.Errorf("the plan does not import %d objects without changes:\n%s", count, out)
		}

		for _, file := range files {
			for _, value := range []string{"gen-value-one", "gen-value-two"} {
				text := readFile(t, filepath.Join(w.dir, file))
				if strings.Contains(text, value) || strings.Contains(out, value) {
					t.Errorf("%s contains a secret value", file)
				}
			}
		}
	}

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("import.tf", imports.String())
	check(w, count, []string{"generated.tf"}, "-generate-config-out=generated.tf")

	t.Run("query", func(t *testing.T) { checkQueryGenerates(t, c, count) })

	w = newWorkspace(t, c.provider(), c.Env())
	w.write("namespace.tf", c.runCommand(t, "export hcl --import -n "+ns))
	w.write("cluster.tf", c.runCommand(t, "export hcl --import "+strings.Join(clusterScoped, " ")))
	w.run(0, "fmt", "-check", "-diff")
	// also the namespace, and the objects that were prepared in it
	check(w, count+8, []string{"namespace.tf", "cluster.tf"})
	w.run(0, "apply", "-auto-approve")
	w.run(0, "plan", "-detailed-exitcode")
}

// checkNetworkExport exports a network with the attributes of all cases, because a cluster has only one.
func checkNetworkExport(t *testing.T, c *cluster) {
	t.Helper()

	network := &api.Network{Meta: api.Meta{Name: api.NetworkName}}
	s := attributeCases[api.Networks.Name]
	for _, change := range s.changes {
		b, _ := json.Marshal(s.buildSpec(t, change, &network.Meta))
		if err := json.Unmarshal(b, &network.Spec); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := client.Of(c.Client(), api.Networks).Put(t.Context(), network); err != nil {
		t.Fatal(err)
	}

	w := newWorkspace(t, c.provider(), c.Env())
	w.write("network.tf", c.runCommand(t, "export hcl --import network/cluster"))

	if out, _ := w.terraform("plan"); !isOnlyImport(out, 1) {
		t.Errorf("the plan for the exported network has changes:\n%s", out)
	}
}

// buildSpec returns the API's spec for an object that is declared with a change. Attributes with other
// names are translated, and those that only Terraform uses are removed.
func (s *attributeCase) buildSpec(t *testing.T, change string, meta *api.Meta) map[string]any {
	t.Helper()

	fields := map[string]any{}
	for _, text := range []string{s.base, change} {
		// All objects exist at the same time, so each route needs its own host.
		text = strings.NewReplacer(
			"a.walk.test", meta.Name+".walk.test",
			`"looks", "walks"`, `"default/deployer"`,
			ownNamespace, cmp.Or(meta.Namespace, api.DefaultNamespace),
			`"one"`, `"gen-value-one"`,
			`"two"`, `"gen-value-two"`,
		).Replace(text)
		var more map[string]any
		if err := json.Unmarshal([]byte(text), &more); err != nil {
			t.Fatal(err)
		}

		maps.Copy(fields, more)
	}

	if labels, ok := fields["labels"].(map[string]any); ok {
		meta.Labels = map[string]string{}
		for k, v := range labels {
			meta.Labels[k] = v.(string)
		}
	}

	if data, ok := fields["data_wo"]; ok {
		fields["data"] = data
	}

	if binary, ok := fields["binary_data_wo"]; ok {
		fields["binary_data"] = binary
	}

	if secret, ok := fields["secret_wo"].(string); ok {
		fields["hash"] = pki.HashSecret(secret)
	}

	delete(fields, "name") // in the spec of a token, name is for join tokens

	return toAPI(fields, s.kind.Spec).(map[string]any)
}

// toAPI converts JSON with HCL's types to the API's types, such as 80 to "80" for strings.
// Attributes without a field are removed.
func toAPI(v any, t reflect.Type) any {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	switch v := v.(type) {
	case float64:
		if t.Kind() == reflect.String {
			return fmt.Sprint(v)
		}
	case []any:
		for i := range v {
			v[i] = toAPI(v[i], t.Elem())
		}
	case map[string]any:
		out := map[string]any{}
		for name, value := range v {
			var elem reflect.Type
			known := true
			if t.Kind() == reflect.Map {
				elem = t.Elem()
			} else {
				var f reflect.StructField
				f, known = findJSONField(t, name)
				elem = f.Type
			}

			if known && value != nil {
				out[name] = toAPI(value, elem)
			}
		}

		return out
	}

	return v
}
