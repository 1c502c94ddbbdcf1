package apiserver

import (
	"fmt"
	"maps"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/dryrun"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func pathOf(k *state.Kind, namespace, name string) string {
	if k.Namespaced() {
		return "/v1/namespaces/" + namespace + "/" + k.Info.Plural + "/" + name
	}

	return "/v1/" + k.Info.Plural + "/" + name
}

// mustCall sends a request as an admin, which must succeed.
func mustCall(t *testing.T, s *Server, method, path, body string) {
	t.Helper()

	if code, got := call(s, ann, method, path, body); code >= http.StatusBadRequest {
		t.Fatalf("%s %s: got %d %s, want success", method, path, code, got)
	}
}

// teamSpecs has two versions of a spec for some kinds. NAME stands for that of the object, and TEAM for its namespace.
var teamSpecs = map[*state.Kind][2]string{
	state.Namespaces: {`{"quota":{"storage":"9Gi"},"allow":{"hosts":["*.NAME.test"]}}`, `{}`},
	state.Configs:    {`{"data":{"a":"1"}}`, `{"data":{"a":"2"}}`},
	state.Secrets:    {`{"data":{"a":"1"}}`, `{"data":{"a":"2"}}`},
	state.Jobs:       {`{"image":"web:1","schedule":"@daily"}`, `{"image":"web:1","schedule":"@hourly"}`},
	state.Services:   {samples["Service"], `{"app":"web","ports":{"http":{"port":81}}}`},
	state.Volumes:    {samples["Volume"], `{"size":"2Gi","deletion_protection":false}`},
	state.Apps: {
		`{"image":"web:1","configs":{"A":"web/a"},"secrets":{"B":"web/a"},"access":{"from":["outside"]}}`,
		`{"image":"web:1","scale":{"min":0,"max":2,"requests":5}}`,
	},
	state.Routes: {
		`{"hosts":["NAME.TEAM.test"],"service":"web"}`,
		`{"hosts":["*.NAME.TEAM.test"],"service":"web","paths":{"/a":{"delegate":"other"}}}`,
	},
}

func formatTeamSpec(k *state.Kind, version int, team, name string) string {
	spec := teamSpecs[k][version]
	if spec == "" {
		return sample(k.Info)
	}

	return strings.NewReplacer("NAME", name, "TEAM", team).Replace(spec)
}

// addTeam creates a namespace with an object of each kind. All are named web, as in the previews of one app.
func (c imageCluster) addTeam(team string) {
	spec := formatTeamSpec(state.Namespaces, 0, "", team)
	mustCall(c.T, c.server, "PUT", "/v1/namespaces/"+team, `{"spec":`+spec+`}`)

	c.tokens[team] = c.tokens[""]
	c.load(team, archivetest.Build("web:1", team), isLoaded)

	for _, k := range state.Kinds {
		if k == state.Pods || (k.Namespaced() && !k.Info.Derived) {
			spec := formatTeamSpec(k, 0, team, "web")
			put(c.T, c.server, pathOf(k, team, "web"), `{"spec":`+spec+`}`, http.StatusCreated)
		}
	}
}

// runLifecycle plans, creates, updates and deletes an object, with the requests of the provider.
func (c imageCluster) runLifecycle(k *state.Kind, team string) {
	name := "of-" + team

	if !k.Namespaced() {
		team = ""
	}

	path := pathOf(k, team, name)
	judge := func(spec string) {
		isShared := k == state.Nodes || k == state.NodePools || k == state.Networks // by all teams
		if api.CanBreakOthers(k.Info.Name) && !isShared {
			change := proposeChange(k.Info.Name+" "+team+"/"+name, spec)
			mustCall(c.T, c.server, "POST", "/v1/effects", `{"changes":[`+change+`]}`)
		}
	}

	for version := range 2 {
		spec := formatTeamSpec(k, version, team, name)
		body := fmt.Sprintf(`{"meta":{"labels":{"version":"v%d"}},"spec":%s}`, version, spec)

		judge(spec)
		mustCall(c.T, c.server, "POST", path+"/plan", body)
		mustCall(c.T, c.server, "PUT", path, body)
	}

	judge("")
	mustCall(c.T, c.server, "DELETE", path, "")
}

// TestCostIgnoresOtherNamespaces checks that a team's requests scan no object of another team, and allocate about as
// much in a larger cluster.
func TestCostIgnoresOtherNamespaces(t *testing.T) {
	testkit.SkipIfRacing(t, "it measures costs")

	type cost struct{ scanned, allocations int64 }

	runImageCluster(t, func(c imageCluster) {
		s := c.server
		s.Effects().Simulator = dryrun.Simulator{}

		tasks := map[string]func(team string){
			"image load": func(team string) { c.load(team, archivetest.Build("web:1", "next"), isLoaded) },
			"healing":    func(team string) { must(s.Effects().FindHealingProblems(c.Context(), team))(c.T) },
		}

		for _, path := range []string{
			"apps/web/why", "jobs/web/why", "services/web/why", "routes/web/why", "pods/web/why",
			"pods?app=web", "usable-images",
		} {
			tasks[path] = func(team string) { mustCall(c.T, s, "GET", "/v1/namespaces/"+team+"/"+path, "") }
		}

		for _, k := range state.Kinds {
			if !k.Info.Derived && k != state.Networks && k != state.Servers { // these concern all teams
				tasks[k.Info.Plural] = func(team string) { c.runLifecycle(k, team) }
			}
		}

		read := func() cost {
			synctest.Wait()

			var stats runtime.MemStats
			runtime.ReadMemStats(&stats)

			return cost{s.cache.Current().CountScanned(), int64(stats.Mallocs)}
		}

		measure := func(team string) map[string]cost {
			c.addTeam(team)

			costs := map[string]cost{}

			for _, name := range slices.Sorted(maps.Keys(tasks)) {
				before := read()

				tasks[name](team)

				after := read()
				costs[name] = cost{after.scanned - before.scanned, after.allocations - before.allocations}
			}

			return costs
		}

		measure("first") // fills the caches of reflection

		small := measure("small")

		const teams = 30
		for i := range teams {
			c.addTeam(fmt.Sprint("team", i))
		}

		for name, got := range measure("large") {
			if want := small[name]; got.scanned >= want.scanned+teams || got.allocations > 2*want.allocations {
				c.Errorf("%s: got %+v with %d more namespaces, want about %+v", name, got, teams, want)
			}
		}
	})
}
