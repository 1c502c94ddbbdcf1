package explain

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Objects is one snapshot of all objects. Callers must not change them.
type Objects interface {
	// Find returns nil if the object does not exist.
	Find(api.Ref) api.Any
	// List returns the objects of a kind in a namespace, or in all for "", sorted by name.
	List(kind api.AnyKind, namespace string) []api.Any
	// ListPods returns the pods of an app or job.
	ListPods(workload api.Ref) []*api.Pod
}

// Cluster is what a diagnosis reads. It serves one call of Explain or Report.
type Cluster struct {
	Objects     Objects
	Network     api.Network
	Now         time.Time
	IsPassive   bool      // the cluster was restored, and has not been activated yet
	CAExpiresAt time.Time // of the cluster's certificate authority; zero if it is unknown
	// ReadProtections returns what the logins and the delegations of a route depend on, with the problems of its users
	// and certificate authorities. If it is nil, they are not checked.
	ReadProtections func(*api.Route, []api.TrustProblem) Protections

	inquiry *Inquiry // nil for a report

	// These keep the time of a report linear in the number of objects.
	diagnoses map[api.Ref]*diagnosis
	lists     map[api.Ref]any // typed slices, by kind and namespace
	nodes     map[string]nodeHealth
	stopped   map[string]map[string]*api.Service  // see indexStopped, by namespace
	failures  map[string]map[string][]failedRoute // by namespace and app
	machines  *machines
}

// reset forgets what an earlier call has found.
func (c *Cluster) reset(inquiry *Inquiry) {
	c.inquiry = inquiry
	c.diagnoses = map[api.Ref]*diagnosis{}
	c.lists = map[api.Ref]any{}
	c.nodes = map[string]nodeHealth{}
	c.stopped = map[string]map[string]*api.Service{}
	c.failures = map[string]map[string][]failedRoute{}
	c.machines = nil
}

// remember returns the value of a key, and computes it only once.
func remember[K comparable, V any](known map[K]V, key K, compute func() V) V {
	value, exists := known[key]
	if !exists {
		value = compute()
		known[key] = value
	}

	return value
}

// find returns an object, or nil if it does not exist.
func find[O api.Any](c *Cluster, kind *api.Kind[O], namespace, name string) O {
	o, _ := c.Objects.Find(kind.Ref(namespace, name)).(O)
	return o
}

// list returns the objects of a kind in a namespace, or in all for "". Callers must not change the list.
func list[O api.Any](c *Cluster, kind *api.Kind[O], namespace string) []O {
	typed, _ := remember(c.lists, kind.Ref(namespace, ""), func() any {
		var typed []O
		for _, o := range c.Objects.List(kind, namespace) {
			typed = append(typed, o.(O))
		}

		return typed
	}).([]O)

	return typed
}

// findBackend returns the objects with the access rules for the pods of a service.
func (c *Cluster) findBackend(s *api.Service) Backend {
	return Backend{
		App:       find(c, api.Apps, s.Meta.Namespace, s.Spec.App),
		Namespace: find(c, api.Namespaces, "", s.Meta.Namespace),
	}
}
