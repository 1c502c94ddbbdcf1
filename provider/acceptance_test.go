//go:build !race

package provider_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-testing/helper/resource"
	"github.com/hashicorp/terraform-plugin-testing/plancheck"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestAcceptance runs the real Terraform against a real cluster with simulated nodes (layer 5).
// These tests are not built with the race detector, which would not see the hundreds of
// processes that take most of the time.
func TestAcceptance(t *testing.T) {
	requireTerraform(t)

	c := &cluster{
		Cluster:  testcluster.Start(t, testcluster.Config{Nodes: 3}),
		provider: sync.OnceValue(func() string { return buildProvider(t) }),
	}
	for name, test := range map[string]func(*testing.T, *cluster){
		"Scenarios":                testScenarios,
		"ProtectedNamespace":       testProtectedNamespace,
		"FailedUpdates":            testFailedUpdates,
		"DataSources":              testDataSources,
		"BadConfig":                testBadConfig,
		"AppCreateFails":           testAppCreateFails,
		"AppConflict":              testAppConflict,
		"FailedCreate":             testFailedCreate,
		"CreateAwaitsDeletion":     testCreateAwaitsDeletion,
		"AppNoWait":                testAppNoWait,
		"UnknownValues":            testUnknownValues,
		"ValuesAfterDrift":         testValuesAfterDrift,
		"JobFails":                 testJobFails,
		"Retry":                    testRetry,
		"Quota":                    testQuota,
		"ServiceWithoutEndpoints":  testServiceWithoutEndpoints,
		"DeniedPrivileges":         testDeniedPrivileges,
		"MissingNamespace":         testMissingNamespace,
		"PlanWarnings":             testPlanWarnings,
		"MissingObjects":           testMissingObjects,
		"Effects":                  testEffects,
		"CombinedEffects":          testCombinedEffects,
		"UnknownEffects":           testUnknownEffects,
		"RecentClients":            testRecentClients,
		"Metric":                   testMetric,
		"UndoneImage":              testUndoneImage,
		"FailedDeploy":             testFailedDeploy,
		"ReplacementOfDeployed":    testReplacementOfDeployed,
		"LoadedTag":                testLoadedTag,
		"DryRun":                   testDryRun,
		"InterruptedCreate":        testInterruptedCreate,
		"ExistingObjects":          testExistingObjects,
		"EndedToken":               testEndedToken,
		"ApplyOutlastsLogin":       testApplyOutlastsLogin,
		"Examples":                 testExamples,
		"ProviderExample":          testProviderExample,
		"NginxExample":             testNginxExample,
		"GuideExamples":            testGuideExamples,
		"Binary":                   testBinary,
		"PipelinesGuide":           testPipelinesGuide,
		"LostState":                testLostState,
		"TeamGuide":                testTeamGuide,
		"ImportTakesOver":          testImportTakesOver,
		"TakeBack":                 testTakeBack,
		"ReplacementThatForgets":   testReplacementThatForgets,
		"RebuiltCluster":           testRebuiltCluster,
		"RestoredCluster":          testRestoredCluster,
		"ValueForReference":        testValueForReference,
		"SecretRename":             testSecretRename,
		"UnseenRename":             testUnseenRename,
		"PlannerSecret":            testPlannerSecret,
		"KeepRun":                  testKeepRun,
		"EphemeralToken":           testEphemeralToken,
		"TokenLeftovers":           testTokenLeftovers,
		"JoinToken":                testJoinToken,
		"Query":                    testQuery,
		"InvokeActions":            testInvokeActions,
		"SimulatedCluster":         testSimulatedCluster,
		"ModuleExamples":           testModuleExamples,
		"EnvironmentsGuide":        testEnvironmentsGuide,
		"GuideResources":           testGuideResources,
		"GuidePlans":               testGuidePlans,
		"DjangoExample":            testDjangoExample,
		"Modules":                  testModules,
		"NamespaceDeletionWarning": testNamespaceDeletionWarning,
		"DefaultNamespace":         testDefaultNamespace,
		"ReplaceUnprotected":       testReplaceUnprotected,
		"EqualDiagnostics":         testEqualDiagnostics,
		"Routes":                   testRoutes,
		"ProtectionOnAllEdges":     testProtectionReachesAllEdges,
		"LostDomains":              testLostDomains,
		"ACME":                     testACME,
		"Actions":                  testActions,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}

	for kind, s := range attributeCases {
		t.Run("Attributes"+kind, func(t *testing.T) {
			t.Parallel()

			c := c
			if s.needsOwnCluster {
				c = &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
			}

			s.run(t, c)
		})
	}
}

// TestEveryKindHasCasesAndExample checks that every kind that users declare has attribute cases, which
// test all its attributes, and an example for its page of the documentation.
func TestEveryKindHasCasesAndExample(t *testing.T) {
	for _, k := range api.Kinds {
		i := k.Info()
		if i.Derived {
			continue
		}

		if attributeCases[i.Name] == nil && i.Name != api.Nodes.Name { // TestNodeAttributes has those of nodes
			t.Errorf("attributeCases has no values for the attributes of kind %s", i.Name)
		}

		for _, file := range []string{"resource.tf", "import.sh"} {
			dir := testkit.Path("examples/resources/" + api.ResourceType(i.Name))
			if _, err := os.Stat(filepath.Join(dir, file)); err != nil {
				t.Errorf("kind %s has no example: %v", i.Name, err)
			}
		}
	}
}

// requireTerraform starts a test that runs the real Terraform (layer 5), in parallel to the others.
func requireTerraform(t *testing.T) {
	t.Helper()

	testkit.Require(t, testkit.Program(getProgram()))
	t.Parallel()
}

// buildConfig returns a configuration with a provider block for the cluster.
func (c *cluster) buildConfig(namespace, hcl string, args ...any) string {
	const provider = "provider \"clusterd\" {\n  address   = %q\n  token     = %q\n  ca_file   = %q\n  namespace = %q\n}\n"

	return fmt.Sprintf(provider, c.URL(), c.Token(), c.CAFile(), namespace) + fmt.Sprintf(hcl, args...)
}

// buildConfigWith is like buildConfig, with one more setting in the provider block.
func (c *cluster) buildConfigWith(t *testing.T, setting, namespace, hcl string) string {
	t.Helper()
	return mustReplace(t, c.buildConfig(namespace, ""), "\n}\n", "\n  "+setting+"\n}\n") + hcl
}

// apply runs the steps and destroys the remaining resources.
func apply(t *testing.T, steps ...resource.TestStep) {
	t.Helper()
	applyCase(t, resource.TestCase{}, steps...)
}

// applyCase runs the steps with more options than apply.
func applyCase(t *testing.T, options resource.TestCase, steps ...resource.TestStep) {
	t.Helper()
	applyThrough(t, func(s *server) tfprotov6.ProviderServer { return s }, options, steps)
}

// applyThrough runs the steps with the providers that wrap returns.
func applyThrough(
	t *testing.T, wrap func(*server) tfprotov6.ProviderServer, options resource.TestCase, steps []resource.TestStep,
) {
	t.Helper()

	selectProgram()

	// Each command of Terraform gets a new provider.
	current := newServer(t)
	defer func() { current.Disconnect() }()

	options.Steps = steps
	options.ProtoV6ProviderFactories = map[string]func() (tfprotov6.ProviderServer, error){
		"clusterd": func() (tfprotov6.ProviderServer, error) {
			current.Disconnect()
			current = newServer(t)

			return wrap(current), nil
		},
	}
	resource.UnitTest(t, options)
}

// checkPlanErrors plans a configuration with one mistake per resource. want has the expected error by
// address. Other errors fail the test.
func checkPlanErrors(t *testing.T, config string, want map[string]string) {
	t.Helper()

	at := regexp.MustCompile(`in resource "(\w+)" "(\w+)":`)
	errs := map[string]string{}
	applyCase(t, resource.TestCase{ErrorCheck: func(err error) error {
		for _, e := range strings.Split(err.Error(), "\nError: ")[1:] {
			address := "no resource"
			if m := at.FindStringSubmatch(e); m != nil {
				address = m[1] + "." + m[2]
			}

			errs[address] += e + "\n"
			if want[address] == "" {
				t.Errorf("%s has an unexpected error: %s", address, e)
			}
		}

		return nil
	}}, resource.TestStep{Config: config, PlanOnly: true})

	for address, w := range want {
		if !regexp.MustCompile("(?is)" + w).MatchString(errs[address]) {
			t.Errorf("%s has the error %q, want %s", address, errs[address], w)
		}
	}
}

// expectPlan checks the planned action for a resource, and that the plan after the step is empty.
func expectPlan(
	address string, action plancheck.ResourceActionType, more ...plancheck.PlanCheck,
) resource.ConfigPlanChecks {
	return resource.ConfigPlanChecks{
		PreApply:             append([]plancheck.PlanCheck{plancheck.ExpectResourceAction(address, action)}, more...),
		PostApplyPostRefresh: []plancheck.PlanCheck{plancheck.ExpectEmptyPlan()},
	}
}
