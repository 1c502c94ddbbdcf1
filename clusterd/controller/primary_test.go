package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// database is an app with three members on real agents, and a service for each role.
type database struct {
	*testCluster
	nodes map[string]*simulatedNode
}

func formatDatabase(release int) string {
	return fmt.Sprintf(`{"image":"db:%d","replicas":3,"stateful":{"on_isolation":"keep"},"ports":{"sql":"5432"},
		"placement":{"one_per":"node"},"health":{"tcp":true,"primary":{"exec":["pg_isready"]}}}`, release)
}

func runDatabase(t *testing.T, test func(database)) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		db := database{testCluster: tc, nodes: map[string]*simulatedNode{}}

		for i := 1; i <= 3; i++ {
			node := tc.startNode(fmt.Sprint("w", i), i)
			defer node.kill()

			node.Runtime.SetRegistry(func(string) (fake.Image, bool) {
				return fake.Image{Script: []string{"commands=1", "listen", "on-term=0", "forever"}}, true
			})

			db.nodes[node.name] = node
		}

		for _, role := range []string{api.PodsPrimary, api.PodsStandby} {
			service := &api.Service{Meta: api.Meta{Namespace: "default", Name: role}}
			service.Spec = api.ServiceSpec{
				App:   "db",
				Pods:  role,
				Ports: map[string]api.ServicePort{"sql": {Port: 5432}},
			}

			if _, err := client.Of(tc.client, api.Services).Create(tc.ctx, service); err != nil {
				t.Fatal(err)
			}
		}

		tc.requirePhase(tc.rollOut("db", formatDatabase(1), time.Minute), api.RolloutComplete)
		test(db)
	})
}

// findMember returns the pod of a member that is not being replaced, or nil.
func (db database) findMember(name string) *api.Pod {
	for _, pod := range db.listPods() {
		if pod.Spec.Member() == name && !pod.Meta.IsDeleting() {
			return pod
		}
	}

	return nil
}

// setPrimary decides what the check of a member answers.
func (db database) setPrimary(member string, isPrimary bool) {
	code := 1
	if isPrimary {
		code = 0
	}

	pod := db.findMember(member)
	restarts := pod.Status.Containers[api.MainContainer].Restarts
	db.nodes[pod.Spec.Node].Runtime.SetCommands(plan.RunID(pod.Meta.UID, api.MainContainer, restarts), code)
}

// describeRoles returns the primary of the app, and the members that each service uses or, after a -, excludes.
func (db database) describeRoles() string {
	words := []string{"app:", db.getApp("db").Status.Primary}

	for _, role := range []string{api.PodsPrimary, api.PodsStandby} {
		slice, _ := client.Of(db.client, api.EndpointSlices).Get(db.ctx, "default", role+"-0") // it may not exist yet
		spec := api.Deref(slice).Spec

		words = append(words, role+":")

		for ordinal := range 3 {
			member := api.OrdinalName("db", ordinal)
			ip := api.Deref(db.findMember(member)).Status.IP

			if slices.ContainsFunc(spec.Addresses, func(e api.Endpoint) bool { return e.IP == ip }) {
				words = append(words, member)
			}

			if slices.Contains(spec.Excluded, ip) {
				words = append(words, "-"+member)
			}
		}
	}

	return strings.Join(strings.Fields(strings.Join(words, " ")), " ")
}

func (db database) requireRolesAfter(delay time.Duration, want string) {
	db.t.Helper()
	time.Sleep(delay)

	if got := db.describeRoles(); got != want {
		db.t.Fatalf("got %s, want %s", got, want)
	}
}

const (
	withoutPrimary = "app: primary: -db-0 -db-1 -db-2 standby: db-0 db-1 db-2"
	withFirst      = "app: db-0 primary: db-0 -db-1 -db-2 standby: -db-0 db-1 db-2"
)

func TestServicesFollowTheNewestReport(t *testing.T) {
	runDatabase(t, func(db database) {
		db.requireRolesAfter(time.Second, withoutPrimary)

		db.setPrimary("db-0", true)
		db.requireRolesAfter(1500*time.Millisecond, withFirst)

		// The former primary has not noticed, and its agent repeats the report after a restart.
		const withBoth = "app: db-1 primary: -db-0 db-1 -db-2 standby: -db-1 db-2"

		db.setPrimary("db-1", true)
		db.requireRolesAfter(1500*time.Millisecond, withBoth)

		node := db.nodes[db.findMember("db-0").Spec.Node]
		node.kill()
		node.start()
		db.requireRolesAfter(20*time.Second, withBoth)

		db.setPrimary("db-0", false)
		db.setPrimary("db-1", false)
		db.requireRolesAfter(5*time.Second, withoutPrimary)
	})
}

func TestThePrimaryKeepsItsRoleWithoutEvidence(t *testing.T) {
	runDatabase(t, func(db database) {
		db.setPrimary("db-0", true)
		db.requireRolesAfter(2*time.Second, withFirst)

		db.setPrimary("db-0", false)
		db.requireRolesAfter(1500*time.Millisecond, withFirst)
		db.setPrimary("db-0", true)

		pod := db.findMember("db-0")
		node := db.nodes[pod.Spec.Node]
		node.kill()
		db.requireRolesAfter(5*time.Second, withFirst)
		node.start()
		db.requireRolesAfter(5*time.Second, withFirst)

		// The next run of its container has to report the role again.
		node.Runtime.Crash(plan.RunID(pod.Meta.UID, api.MainContainer, 0), 1)
		db.requireRolesAfter(10*time.Second, withoutPrimary)
	})
}

func TestAnUpdateReplacesThePrimaryLast(t *testing.T) {
	for primary, want := range map[string]string{
		"db-0": "[db-2 db-1 db-0]",
		"db-1": "[db-2 db-0 db-1]",
		"db-2": "[db-1 db-0 db-2]",
	} {
		runDatabase(t, func(db database) {
			db.setPrimary(primary, true)
			time.Sleep(2 * time.Second)

			previous := db.getApp("db").Status.Rollout.Revision
			db.applyApp("db", formatDatabase(2))

			var order []string

			for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
				for _, pod := range db.listPods() {
					if pod.Spec.Revision != previous && !slices.Contains(order, pod.Spec.Member()) {
						order = append(order, pod.Spec.Member())
					}
				}
			}

			if got := fmt.Sprint(order); got != want {
				t.Errorf("with the primary %s: got the order %s, want %s", primary, got, want)
			}
		})
	}
}
