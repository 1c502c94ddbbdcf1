//go:build !short

package console_test

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/acmetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// awaitState waits until an object has a state in its list and on its page, which stays open.
func (r *runningConsole) awaitState(t *testing.T, list, name, want string) {
	t.Helper()

	r.visit(t, list)
	r.await(t, fmt.Sprintf(badgeBeside+` === %q`, list+"/"+name, want))

	r.visit(t, list+"/"+name)
	r.awaitBadge(t, want)
}

// awaitBadge waits until the object of the open page has a state.
func (r *runningConsole) awaitBadge(t *testing.T, want string) {
	t.Helper()
	r.await(t, fmt.Sprintf(`document.querySelector('.crumb .badge')?.dataset.state === %q`, want))
}

// awaitFailure waits until the overview and the page of a failing object show the cause. That page stays open.
func (r *runningConsole) awaitFailure(t *testing.T, list, name, cause string) {
	t.Helper()

	hasCause := fmt.Sprintf(`document.querySelector('[aria-label=Why]')?.innerText.includes(%q)`, cause)

	r.visit(t, "/")
	r.await(t, hasCause)

	r.awaitState(t, list, name, api.StateFailing)
	r.await(t, hasCause)
	checkValues(t, r)
}

// TestFailuresOfOtherSystems checks that the pages quote what an authority, a store or a CSI driver has answered.
func TestFailuresOfOtherSystems(t *testing.T) {
	requireBrowser(t)

	array := new(hollow.Array)
	c := testcluster.Start(t, testcluster.Config{Nodes: 1, Array: array})
	r := startConsole(t, browsertest.New(t), c.Client())
	watchErrors(t, r.browser)

	t.Run("ACME", func(t *testing.T) { testRefusedCertificate(t, r, c.Client()) })
	t.Run("S3", func(t *testing.T) { testRefusedBackup(t, r, c.Client()) })
	t.Run("CSI", func(t *testing.T) { testRefusedVolume(t, r, c.Client(), array) })
}

func testRefusedCertificate(t *testing.T, r *runningConsole, c *client.Client) {
	authority := acmetest.Start(t, acmetest.Config{Address: "127.0.0.1"})
	authority.Forbid("web.example.com")

	create(t, c, api.Networks, &api.Network{
		Meta: api.Meta{Name: api.NetworkName},
		Spec: api.NetworkSpec{ACME: &api.ACME{
			Email:         "ops@example.com",
			Directory:     authority.Directory,
			CACertificate: authority.CA,
		}},
	})
	create(t, c, api.Apps, newApp("web", "web:1"))
	publish(t, c, "web")

	r.awaitFailure(t, "/routes", "default/web", "forbidden by policy")
	r.await(t, `!document.body.innerText.includes('valid until')`)
}

// testRefusedBackup writes the report of the node itself, because simulated nodes make no backups.
func testRefusedBackup(t *testing.T, r *runningConsole, c *client.Client) {
	const refusal = "The AWS Access Key Id you provided does not exist in our records"

	create(t, c, api.Secrets, &api.Secret{Meta: named("s3"), Spec: api.SecretSpec{Data: map[string]string{
		"RESTIC_PASSWORD":       "correct horse battery staple",
		"AWS_ACCESS_KEY_ID":     "revoked",
		"AWS_SECRET_ACCESS_KEY": "revoked",
	}}})
	create(t, c, api.Volumes, &api.Volume{Meta: named("data"), Spec: api.VolumeSpec{
		Size:   "16Mi",
		Backup: &api.Backup{To: "s3:https://s3.example.com/backups", Secret: api.SecretRef{Name: "s3"}},
	}})

	db := newApp("db", "db:1")
	db.Spec.Mounts = map[string]api.Mount{"/data": {Volume: "data"}}
	create(t, c, api.Apps, db)
	awaitApp(t, c, "db", isRolledOut)

	testkit.EventuallyNoError(t, "a write without a conflict", func() error {
		volume, err := client.Of(c, api.Volumes).Get(t.Context(), api.DefaultNamespace, "data")
		if err != nil {
			return err
		}

		volume.Status.Backup.Run = api.BackupRun{EndedAt: api.Now(), Reason: api.ReasonBackupFailed, Message: refusal}
		_, err = client.Of(c, api.Volumes).PutPart(t.Context(), volume, "backup")

		return err
	})

	r.awaitFailure(t, "/volumes", "default/data", refusal)
	r.awaitText(t, "No backup yet.")
	r.awaitState(t, "/apps", "default/db", api.StateHealthy)
}

func testRefusedVolume(t *testing.T, r *runningConsole, c *client.Client, array *hollow.Array) {
	const refusal = "VolumeLimitExceeded"

	array.SetFault(func(api.DriverAction) (bool, error) { return false, errors.New(refusal) })

	create(t, c, api.Namespaces, &api.Namespace{
		Meta: api.Meta{Name: "storage"},
		Spec: api.NamespaceSpec{Allow: &api.Allow{Drivers: []string{"ebs"}, Privileged: new(true)}},
	})

	driver := &api.App{Meta: api.Meta{Namespace: "storage", Name: "ebs"}, Spec: api.AppSpec{
		Image:    "driver:1",
		PerNode:  new(true),
		Driver:   &api.Driver{Name: "ebs"},
		Security: &api.Security{Privileged: new(true)},
	}}
	create(t, c, api.Apps, driver)
	create(t, c, api.Volumes, &api.Volume{
		Meta: named("disk"),
		Spec: api.VolumeSpec{Size: "1Gi", Driver: &api.VolumeDriver{Name: "ebs"}},
	})

	app := newApp("search", "search:1")
	app.Spec.Mounts = map[string]api.Mount{"/data": {Volume: "disk"}}
	create(t, c, api.Apps, app)

	r.awaitFailure(t, "/volumes", "default/disk", refusal)

	r.visit(t, "/apps/default/search")
	r.awaitText(t, refusal)

	array.SetFault(nil)
	r.awaitBadge(t, api.StateHealthy)
	r.awaitState(t, "/volumes", "default/disk", api.StateHealthy)
}

// TestDrainIsFollowed keeps the page of a node open while its drain is blocked, ends, and is removed.
func TestDrainIsFollowed(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{Nodes: 1})
	admin := c.Client()
	r := startConsole(t, browsertest.New(t), admin)
	watchErrors(t, r.browser)

	setDrain := func(drain *api.Drain) {
		change(t, admin, api.Nodes, api.Meta{Name: "w1"}, func(n *api.Node) { n.Spec.Drain = drain })
	}

	create(t, admin, api.Apps, newApp("web", "web:1"))
	awaitApp(t, admin, "web", isRolledOut)

	// The pod has no other node.
	setDrain(&api.Drain{Deadline: "1h"})
	r.awaitState(t, "/nodes", "w1", api.StateProgressing)
	r.await(t, heading+` === 'Draining.'`)
	r.awaitText(t, "1 pod left")

	r.visit(t, "/apps/default/web")
	r.awaitBadge(t, api.StateWaiting)
	r.awaitText(t, "node w1 is draining")
	r.visit(t, "/nodes/w1")

	setDrain(&api.Drain{Deadline: "1s"})
	r.await(t, heading+` === 'Its drain is blocked.'`)
	r.await(t, `/web-.* has no ready replacement/.test(document.querySelector('.lead').textContent)`)
	checkValues(t, r)

	c.AddNode("w2")
	r.await(t, heading+` === 'Drained.'`)
	r.awaitBadge(t, api.StateWaiting)
	r.awaitText(t, "No app has a pod here.")

	setDrain(nil)
	r.awaitBadge(t, api.StateHealthy)
}

// TestPoolShowsTheMachinesThatItNeeds fills a pool until it asks for a second machine, and gets it.
func TestPoolShowsTheMachinesThatItNeeds(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{})
	admin := c.Client()
	r := startConsole(t, browsertest.New(t), admin)
	watchErrors(t, r.browser)

	awaitCounts := func(ready, needed int) {
		t.Helper()
		r.awaitText(t, fmt.Sprintf("\t%d\t%d\t0\t3\t", ready, needed)) // then the removable ones, and the maximum
	}

	create(t, admin, api.NodePools, &api.NodePool{Meta: api.Meta{Name: "spot"}, Spec: api.NodePoolSpec{MaxNodes: 3}})
	token := createPoolToken(t, c, "spot")
	c.JoinNode("spot-1", []string{c.Addr()}, token)

	app := newApp("render", "render:1")
	app.Spec.CPU = "6" // of the 8 that a node has
	app.Spec.Replicas = new(2)
	create(t, admin, api.Apps, app)

	r.visit(t, "/nodes")
	r.awaitText(t, "1 node pool")
	awaitCounts(1, 2)

	c.JoinNode("spot-2", []string{c.Addr()}, token)
	awaitCounts(2, 2)
	r.await(t, `[...document.querySelectorAll('[data-title=Pool]')].map(e => e.textContent).join() === 'spot,spot'`)
	checkValues(t, r)
}

// createPoolToken returns a join token for the machines of a pool.
func createPoolToken(t *testing.T, c *testcluster.Cluster, pool string) string {
	t.Helper()

	ca, err := os.ReadFile(c.CAFile())
	if err != nil {
		t.Fatal(err)
	}

	pin, err := pki.ReadPin(ca)
	if err != nil {
		t.Fatal(err)
	}

	token := pki.NewJoinToken(pin)
	create(t, c.Client(), api.Tokens, &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{Role: api.RoleNode, Hash: token.Hash(), Pool: pool},
	})

	return token.Reveal()
}

// TestServerWithoutMajority checks that pages keep the last known state, say so, and offer no change.
func TestServerWithoutMajority(t *testing.T) {
	requireBrowser(t)

	c := testcluster.Start(t, testcluster.Config{Servers: 3, Nodes: 1})
	create(t, c.Client(), api.Apps, newApp("web", "web:1"))
	awaitApp(t, c.Client(), "web", isRolledOut)

	r := startConsole(t, browsertest.New(t), c.Client())
	r.awaitText(t, "Live")

	for _, server := range c.Servers[1:] {
		server.Stop()
	}

	const restart = `[...document.querySelectorAll('.actions button')].find(e => e.textContent.includes('Restart'))`

	r.awaitText(t, "Last known state")
	r.awaitText(t, "missing servers: s2, s3")
	r.awaitText(t, "default/web")
	r.await(t, heading+` !== 'Everything is healthy.'`)

	r.visit(t, "/apps/default/web")
	r.await(t, restart+`?.disabled`)

	for _, server := range c.Servers[1:] {
		server.Start()
	}

	r.awaitText(t, "Live")
	r.await(t, restart+`?.disabled === false && !document.querySelector('.banner, [data-status=failed]')`)
}
