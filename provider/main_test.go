package provider_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// clusterdArgs is the environment variable that makes the test program run as clusterd. Its value are the arguments.
const clusterdArgs = "TEST_CLUSTERD_ARGS"

func TestMain(m *testing.M) {
	if args := os.Getenv(clusterdArgs); args != "" {
		os.Exit(command.Main(strings.Fields(args), os.Stdin, os.Stdout, os.Stderr))
	}

	os.Setenv("CHECKPOINT_DISABLE", "1")
	os.Setenv("BUILD_URL", "https://ci.test/42")   // plans after an apply are empty although objects have an origin
	os.Setenv("CLUSTERD_DEPENDENCY_TIMEOUT", "0s") // for the provider in this process; see newWorkspace

	for _, name := range []string{
		"CLUSTERD_ADDR", "CLUSTERD_TOKEN", "CLUSTERD_CACERT", "CLUSTERD_NAMESPACE", "TF_CLI_CONFIG_FILE",
	} {
		os.Unsetenv(name)
	}

	testkit.IgnoreLogins()

	testcluster.Main(m)
}

// cluster is shared by all acceptance tests. Each uses its own namespace.
type cluster struct {
	*testcluster.Cluster
	// provider returns the directory of the provider binary, which the first call builds.
	provider func() string
	// manual has the guides and examples that the tests apply.
	manual baseline.Manual
}

// createNamespace creates a namespace for a test.
func (c *cluster) createNamespace(t *testing.T) string {
	t.Helper()

	_, name, _ := strings.Cut(t.Name(), "/")
	name = strings.ToLower(strings.ReplaceAll(name, "/", "-"))

	_, err := client.Of(c.Client(), api.Namespaces).Create(t.Context(), &api.Namespace{Meta: api.Meta{Name: name}})
	if err != nil {
		t.Fatal(err)
	}

	return name
}

// getApp returns an app.
func (c *cluster) getApp(t *testing.T, namespace, name string) *api.App {
	t.Helper()

	a, err := client.Of(c.Client(), api.Apps).Get(t.Context(), namespace, name)
	if err != nil {
		t.Fatal(err)
	}

	return a
}

// awaitRollouts waits until no rollout of a namespace is in progress.
func (c *cluster) awaitRollouts(t *testing.T, namespace string) {
	t.Helper()

	testkit.EventuallyNoError(t, "no rollout is in progress", func() error {
		apps, _, err := client.Of(c.Client(), api.Apps).List(t.Context(), namespace, nil)
		if err != nil {
			t.Fatal(err)
		}

		if i := slices.IndexFunc(apps, isRollingOut); i >= 0 {
			return fmt.Errorf("app %s: %s", apps[i].Meta.Name, apps[i].Status.Message)
		}

		return nil
	})
}

// awaitRollback waits until the rollback of an app is complete. Apply does not wait for that.
func (c *cluster) awaitRollback(t *testing.T, namespace, name string) {
	t.Helper()
	testkit.EventuallyNoError(t, "app "+name+" is rolled back", func() error {
		if phase := c.getApp(t, namespace, name).Status.Rollout.Phase; phase != api.RolloutComplete {
			return fmt.Errorf("the rollout is %s, want %s", phase, api.RolloutComplete)
		}

		return nil
	})
}

// isRollingOut reports whether the rollout of an app's generation has neither ended nor waits for promotion.
func isRollingOut(app *api.App) bool {
	rollout := app.Status.RolloutOf(app.Meta.Generation)
	if app.Status.ObservedGeneration < app.Meta.Generation || rollout == nil {
		return true
	}

	return !rollout.Phase.Terminal() && rollout.HeldSince.IsZero()
}

// putNamespace creates or replaces a namespace.
func (c *cluster) putNamespace(t *testing.T, name string, spec api.NamespaceSpec) {
	t.Helper()

	namespace := &api.Namespace{Meta: api.Meta{Name: name}, Spec: spec}
	if _, err := client.Of(c.Client(), api.Namespaces).Put(t.Context(), namespace); err != nil {
		t.Error(err)
	}
}

// writeApp changes an app without Terraform.
func (c *cluster) writeApp(t *testing.T, namespace, name string, change func(*api.App)) {
	t.Helper()

	a := c.getApp(t, namespace, name)
	change(a)

	if _, err := client.Of(c.Client(), api.Apps).Put(t.Context(), a); err != nil {
		t.Fatal(err)
	}
}

// checkAppDeleted checks that an app and its pods no longer exist.
func (c *cluster) checkAppDeleted(t *testing.T, namespace, name string) {
	t.Helper()

	if _, err := client.Of(c.Client(), api.Apps).Get(t.Context(), namespace, name); !api.Is(err, api.NotFound) {
		t.Errorf("app %s/%s still exists after destroy (%v)", namespace, name, err)
	}

	pods, _, err := client.Of(c.Client(), api.Pods).List(t.Context(), namespace, client.By("app", name))
	if err != nil || len(pods) > 0 {
		t.Errorf("app %s/%s still has %d pods after destroy (%v)", namespace, name, len(pods), err)
	}
}
