//go:build linux && long

package machinetest

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/s3test"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// expireKey renews the S3 key after it has expired, which replaces all members.
func (c *haCluster) expireKey(t *testing.T) {
	c.s3.ExpireKey(c.s3KeyID)
	within := c.writeSegments(t)

	key := c.s3.NewKey(t)
	c.s3KeyID = key.ID
	c.storeBackupSecret(t, c.s3, key.Secret("right"))

	for replaced := 1; replaced <= 3; replaced++ {
		testkit.Eventually(t, fmt.Sprint(replaced, " members have the new key"), func() bool {
			isOld := func(p *api.Pod) bool { return p.Meta.CreatedAt.Before(within) }
			return len(slices.DeleteFunc(c.pods(t, "db"), isOld)) >= replaced
		})
	}

	c.mustRestore(t, within)
}

// switchOverWithoutS3 updates all members during an outage. The restore needs log of both primaries.
func (c *haCluster) switchOverWithoutS3(t *testing.T) {
	c.s3.SetFault(s3test.Down)
	defer c.s3.SetFault(nil)

	c.writeSegments(t)
	c.updatePostgres(t)
	within := c.writeSegments(t)

	c.s3.SetFault(nil)
	c.mustRestore(t, within)
}

// loseDiskWithoutS3 restores from log that only the standbys had.
func (c *haCluster) loseDiskWithoutS3(t *testing.T) {
	c.s3.SetFault(s3test.Down)
	defer c.s3.SetFault(nil)

	c.writeSegments(t)
	c.commits.waitForAllClients(t) // a standby then has all of the last segment, see decision 122
	c.loseDisk(t, c.database.findPrimary(t))
	within := c.writeSegments(t)

	c.s3.SetFault(nil)
	c.mustRestore(t, within)
}

// stallStandbys stops both WAL receivers, as hanging disks would, until clusterd status reports that.
func (c *haCluster) stallStandbys(t *testing.T) {
	var receivers []int

	primary := c.database.findPrimary(t)
	for _, p := range c.pods(t, "db") {
		if p.Meta.UID != primary.Meta.UID {
			receivers = append(receivers, findInCgroup(t, p.Meta.UID, "walreceiver")...)
		}
	}

	signalAll(receivers, syscall.SIGSTOP)
	defer signalAll(receivers, syscall.SIGCONT)

	testkit.Eventually(t, "status reports both standbys", func() bool {
		return strings.Contains(c.try("status"), "fails in part: 1 of 3 pods work")
	})

	within := time.Now()

	signalAll(receivers, syscall.SIGCONT)
	c.mustRestore(t, within)
}

// pauseReplay lets both standbys receive the log without applying it, until clusterd status reports that. Commits with
// remote_apply hang then.
func (c *haCluster) pauseReplay(t *testing.T) {
	_, standbys := c.findMembers(t)
	for _, p := range standbys { // Patroni would undo pg_wal_replay_pause
		pids := findInCgroup(t, p.Meta.UID, "startup recovering")

		signalAll(pids, syscall.SIGSTOP)
		defer signalAll(pids, syscall.SIGCONT)
	}

	testkit.Eventually(t, "status reports both standbys", func() bool {
		return strings.Contains(c.try("status"), "fails in part: 1 of 3 pods work")
	})
}

// writeSegments completes three segments of the log with commits, and returns a time in the last one.
func (c *haCluster) writeSegments(t *testing.T) (within time.Time) {
	for range 3 {
		within = time.Now()

		c.commits.waitForAllClients(t)
		c.database.mustSQL(t, "SELECT pg_switch_wal()")
	}

	return within
}

// mustRestore restores a copy. It must have each commit that was acknowledged before a time, and none that began later.
func (c *haCluster) mustRestore(t *testing.T, at time.Time) {
	c.waitForRecovery(t)
	c.must(t, "job", "run", "db-archive")

	past := haDatabase{c.cluster, "past"}
	hcl := past.format(fmt.Sprintf(`from = { repository = %q, secret = { name = "backup" }, at = %q }`,
		c.s3.Location("prod/default/db"), at.Format(time.RFC3339Nano)))

	m := c.terraform(t, strings.Replace(hcl, "100m", "20m", 1)) // otherwise no node has room for the jobs
	m.limit = c.module.limit
	m.apply(t)

	earlier := slices.DeleteFunc(c.commits.list(), func(c commit) bool { return c.at.After(at) })
	if missing := past.findMissing(t, earlier); len(missing) > 0 {
		t.Errorf("the restore to %s lacks %d commits, the first at %s", at, len(missing), missing[0].at)
	}

	if got := past.mustSQL(t, fmt.Sprint("SELECT count(*) FROM commits WHERE id > ", at.UnixNano())); got != "0" {
		t.Errorf("the restore to %s has %s later commits, want none", at, got)
	}

	m.must(t, "destroy", "-auto-approve")
}
