//go:build linux && long

package machinetest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// haImage is the name of the test image of examples/modules/postgres-ha, for loadImages.
const haImage = "postgres-ha-17"

// haDatabase is an instance of examples/modules/postgres-ha in the default namespace.
type haDatabase struct {
	c    *cluster
	name string
}

// format returns the module, whose user and database are app. attributes are further lines of it.
func (db haDatabase) format(attributes string) string {
	return fmt.Sprintf(`
module %[1]q {
  source              = %[2]q
  name                = %[1]q
  image               = "postgres-ha:17"
  database            = "app"
  user                = "app"
  cpu                 = "100m"
  storage             = "1Gi"
  deletion_protection = false
  %[3]s
}
`, db.name, testkit.Path("examples/modules/postgres-ha"), attributes)
}

// create loads the image, applies a configuration that contains format, and waits for all members.
func (db haDatabase) create(t testing.TB, hcl string) *module {
	t.Helper()
	db.c.loadImages(t, haImage)

	m := db.c.terraform(t, hcl)
	m.limit = 10 * time.Minute
	m.apply(t)
	db.waitForMembers(t)

	return m
}

// trySQL runs statements as the superuser, in the database app of the primary. It returns the rows, or the error.
func (db haDatabase) trySQL(statements string) string {
	return strings.TrimSpace(db.c.try(db.formatPsql(statements)...))
}

// mustSQL is trySQL for statements that must succeed.
func (db haDatabase) mustSQL(t testing.TB, statements string) string {
	t.Helper()
	return strings.TrimSpace(db.c.must(t, db.formatPsql(statements)...))
}

func (db haDatabase) formatPsql(statements string) []string {
	return []string{"exec", "app/" + db.name, "--", "psql", "-h", db.name, "-d", "app", "-qAtc", statements}
}

func (db haDatabase) findPrimary(t testing.TB) *api.Pod { return db.c.findPrimary(t, db.name) }

// findPrimary waits until a member of an app is the primary, and returns its pod.
func (c *cluster) findPrimary(t testing.TB, app string) (primary *api.Pod) {
	t.Helper()

	testkit.Eventually(t, app+" has a primary", func() bool {
		primary = api.FindPrimary(c.pods(t, app))
		return primary != nil
	})

	return primary
}

// waitForMembers waits until PostgreSQL and etcd have three ready members each, and both standbys replicate.
func (db haDatabase) waitForMembers(t testing.TB) {
	t.Helper()

	testkit.EventuallyNoError(t, "all members of "+db.name+" are ready", func() error {
		for _, app := range []string{db.name + "-etcd", db.name} {
			ready := slices.DeleteFunc(db.c.pods(t, app), func(p *api.Pod) bool { return !p.Status.Ready })
			if len(ready) != 3 {
				return fmt.Errorf("%s has %d ready members, want 3", app, len(ready))
			}
		}

		if got := db.trySQL("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"); got != "2" {
			return fmt.Errorf("got %q streaming standbys, want 2", got)
		}

		return nil
	})
}
