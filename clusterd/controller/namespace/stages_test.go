package namespace

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestStagesStartServersBeforeClients(t *testing.T) {
	const data = `"mounts":{"/data":{"volume":"data"}}`

	// Each app has a service, except worker. Those with the name web or admin have a route.
	for name, test := range map[string]struct {
		apps map[string]string
		want string
	}{
		"by what they are": {
			map[string]string{"web": "", "worker": "", "cache": "", "db": data, "logs": `"per_node":true`},
			"logs; db; cache; web worker",
		},
		"clients with a volume": {map[string]string{"web": data, "worker": data, "db": data}, "db; web worker"},
		"a stateful site":       {map[string]string{"web": `"stateful":{}`, "db": data}, "db; web"},
		"a URL":                 {map[string]string{"api": `"env":{"A":"redis://u@cache"}`, "cache": ""}, "cache; api"},
		"a host and port":       {map[string]string{"api": `"args":["--cache=cache:6379"]`, "cache": ""}, "cache; api"},
		"a variable for a host": {map[string]string{"api": `"env":{"PGHOST":"pool"}`, "pool": ""}, "pool; api"},
		"a member's name in a file": {
			map[string]string{
				"db":   `"stateful":{},"files":{"/a":{"content":"etcd-0.etcd.shop.app.cluster.local"}}`,
				"etcd": `"stateful":{}`,
			},
			"etcd; db",
		},
		"a database names its client as a user": {
			map[string]string{"db": data + `,"env":{"USER":"web","URL":"pg://web:1@localhost"}`, "web": ""},
			"db; web",
		},
		"a host of the internet": {
			map[string]string{"db": data + `,"env":{"URL":"https://web.example.com"}`, "web": ""},
			"db; web",
		},
		"they name each other": {
			map[string]string{"web": `"env":{"A":"http://admin"}`, "admin": `"env":{"A":"http://web"}`},
			"admin web",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var w workloads

			for _, name := range slices.Sorted(maps.Keys(test.apps)) {
				meta := api.Meta{Namespace: "shop", Name: name}

				app := &api.App{Meta: meta}
				if err := json.Unmarshal([]byte("{"+test.apps[name]+"}"), &app.Effective); err != nil {
					t.Fatal(err)
				}

				w.apps = append(w.apps, app)

				if name != "worker" {
					w.services = append(w.services, &api.Service{Meta: meta, Spec: api.ServiceSpec{App: name}})
				}

				if name == "web" || name == "admin" {
					route := &api.Route{Meta: meta}
					route.Effective.Service = name
					w.routes = append(w.routes, route)
				}
			}

			var stages []string
			for _, apps := range w.groupByStage(w.apps) {
				stages = append(stages, strings.Join(listNames(apps), " "))
			}

			if got := strings.Join(stages, "; "); got != test.want {
				t.Errorf("got the order %q, want %q", got, test.want)
			}
		})
	}
}
