//go:build !race

package provider_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// scenario is a test of a few resources, whose names no other scenario uses.
type scenario struct {
	// steps have a configuration without a provider block, and optional PreConfig, ConfigPlanChecks
	// and Check functions. Imports and steps with an expected error can use all fields.
	steps []resource.TestStep
	// after runs when all resources have been destroyed.
	after func()
}

// testScenarios runs scenarios that do not expect failed rollouts.
func testScenarios(t *testing.T, c *cluster) {
	runScenarios(t, c,
		appLifecycle, appAllAttributes, appEmptyValues, appCanary, appCanaryOfConfig, appDrift, appNameConflict,
		appAllowedSecurity,
		jobLifecycle, jobAllAttributes, serviceLifecycle, volumeLifecycle, namespaceLifecycle, namespaceQuota,
		quotaPerNamespace, secretVersion, renamedConfig, removedConfigKey, tokenLifecycle, refreshManyObjects,
		emptyContents, oneChangedKey, serviceGetsPorts)
}

// testFailedUpdates runs scenarios with failed updates. Only the last one may leave changes in the plan
// after a failure.
func testFailedUpdates(t *testing.T, c *cluster) {
	runScenarios(t, c, configLifecycle, secretLifecycle, failedAppUpdates)
}

// testDataSources runs the scenarios of data sources and functions. It needs its own cluster: the
// outputs list nodes and their pods, which parallel tests would change between apply and refresh.
func testDataSources(t *testing.T, shared *cluster) {
	lacks := map[string]api.MissingCapabilities{"w3": {api.CapabilityExitCodes: "old kernel"}}
	c := &cluster{
		Cluster:  testcluster.Start(t, testcluster.Config{Nodes: 3, Lacks: lacks}),
		provider: shared.provider,
		manual:   shared.manual,
	}
	runScenarios(t, c, dataLists, dataApp, dataImage, functions, dataSourceExamples)
}

// runScenarios runs scenarios in parallel: each step applies the next configuration of all of them. A
// Terraform process takes the same time for one resource as for many, and a step runs nine.
// Imports and steps with an expected error run for one scenario alone. The resources of a finished
// scenario stay, and the plan after each step must be empty for all scenarios.
func runScenarios(t *testing.T, c *cluster, builders ...func(t *testing.T, c *cluster, namespace string) scenario) {
	ns := c.createNamespace(t)
	var scenarios []scenario
	for _, newScenario := range builders {
		scenarios = append(scenarios, newScenario(t, c, ns))
	}

	configs := make([]string, len(scenarios))
	join := func(configs []string) string { return c.buildConfig(ns, "%s", strings.Join(configs, "\n")) }

	alone := func(s resource.TestStep) bool { return s.ImportState || s.ExpectError != nil }
	left := make([][]resource.TestStep, len(scenarios))
	for i, s := range scenarios {
		left[i] = s.steps
	}

	var steps []resource.TestStep
	for slices.ContainsFunc(left, func(s []resource.TestStep) bool { return len(s) > 0 }) {
		var before []func()
		var planned []plancheck.PlanCheck
		var checks []resource.TestCheckFunc
		for i, s := range left {
			if len(s) == 0 || alone(s[0]) {
				continue
			}

			configs[i] = s[0].Config
			left[i] = s[1:]
			planned = append(planned, s[0].ConfigPlanChecks.PreApply...)
			if s[0].PreConfig != nil {
				before = append(before, s[0].PreConfig)
			}

			if s[0].Check != nil {
				checks = append(checks, s[0].Check)
			}
		}

		steps = append(steps, resource.TestStep{
			PreConfig: func() {
				for _, do := range before {
					do()
				}
			},
			Config: join(configs),
			ConfigPlanChecks: resource.ConfigPlanChecks{
				PreApply:             planned,
				PostApplyPostRefresh: []plancheck.PlanCheck{plancheck.ExpectEmptyPlan()},
			},
			Check: resource.ComposeAggregateTestCheckFunc(checks...),
		})
		for i := range left {
			for len(left[i]) > 0 && alone(left[i][0]) {
				s := left[i][0]
				left[i] = left[i][1:]
				if !s.ImportState {
					others := slices.Clone(configs)
					others[i] = s.Config
					s.Config = join(others)
				}

				steps = append(steps, s)
			}
		}
	}

	apply(t, steps...)

	for _, s := range scenarios {
		if s.after != nil {
			s.after()
		}
	}
}

// emptyContents creates configs and secrets without keys, fills them for an app, and empties them again. Apply waits
// for the version of each, so it ends only if all parts agree on that of an empty one.
func emptyContents(*testing.T, *cluster, string) scenario {
	step := func(data, uses, refs string) resource.TestStep {
		return resource.TestStep{
			Config: fmt.Sprintf(`
resource "clusterd_config" "bare" { name = "bare" }
resource "clusterd_secret" "bare" { name = "bare" }

resource "clusterd_config" "emptied" {
  name = "emptied"
  data = %[1]s
}

resource "clusterd_secret" "emptied" {
  name    = "emptied"
  data_wo = %[1]s
}

resource "clusterd_app" "emptied" {
  name    = "emptied"
  image   = "nginx:1"
  update  = { healthy_for = "0s" }
  configs = { for key in %[2]s : "C" => clusterd_config.emptied.refs[key] }
  secrets = { for key in %[2]s : "S" => clusterd_secret.emptied.refs[key] }
}`, data, uses),
			Check: resource.ComposeAggregateTestCheckFunc(
				resource.TestCheckResourceAttr("clusterd_config.emptied", "refs.%", refs),
				resource.TestCheckResourceAttr("clusterd_secret.emptied", "refs.%", refs),
			),
		}
	}

	return scenario{steps: []resource.TestStep{
		step(`{}`, `[]`, "0"),
		step(`{ key = "" }`, `["key"]`, "1"),
		step(`{}`, `[]`, "0"),
	}}
}

// oneChangedKey checks that a change of a config and the rotation of a secret leave an app alone that uses other keys.
func oneChangedKey(*testing.T, *cluster, string) scenario {
	step := func(version int, user, other plancheck.ResourceActionType) resource.TestStep {
		return resource.TestStep{
			Config: fmt.Sprintf(`
resource "clusterd_config" "keyed" {
  name = "keyed"
  data = { changed = %[1]d, kept = "same" }

  timeouts = { create = "1d" }
}

resource "clusterd_secret" "keyed" {
  name     = "keyed"
  data_wo  = { changed = %[1]d, kept = "same" }
  generate = { rotated = { version = %[1]d }, generated = {} }
}

resource "clusterd_app" "keyed" {
  name    = "keyed"
  image   = "nginx:1"
  update  = { healthy_for = "0s" }
  configs = { C = clusterd_config.keyed.refs["changed"] }
  secrets = clusterd_secret.keyed.refs
}

resource "clusterd_app" "untouched" {
  name    = "untouched"
  image   = "nginx:1"
  update  = { healthy_for = "0s" }
  configs = { C = clusterd_config.keyed.refs["kept"] }
  secrets = { S = clusterd_secret.keyed.refs["kept"], G = clusterd_secret.keyed.refs["generated"] }
}`, version),
			ConfigPlanChecks: expectPlan("clusterd_app.keyed", user,
				plancheck.ExpectResourceAction("clusterd_app.untouched", other)),
		}
	}

	return scenario{steps: []resource.TestStep{
		step(1, plancheck.ResourceActionCreate, plancheck.ResourceActionCreate),
		step(2, plancheck.ResourceActionUpdate, plancheck.ResourceActionNoop),
	}}
}

// serviceGetsPorts checks that the plan knows when a service gets its virtual IP, and when it loses it.
func serviceGetsPorts(*testing.T, *cluster, string) scenario {
	step := func(ports, ip string) resource.TestStep {
		return resource.TestStep{
			Config: fmt.Sprintf(`
resource "clusterd_app" "portless" {
  name     = "portless"
  image    = "nginx:1"
  replicas = 0
}

resource "clusterd_service" "portless" {
  name    = "portless"
  app     = clusterd_app.portless.name
  aliases = ["shop_portless_1"]
  ports   = %s
}`, ports),
			Check: resource.TestMatchResourceAttr("clusterd_service.portless", "virtual_ip", regexp.MustCompile(ip)),
		}
	}

	return scenario{steps: []resource.TestStep{
		step(`null`, `^$`),
		step(`{ http = { port = 80 } }`, `^10\.`),
		step(`{}`, `^$`),
	}}
}
