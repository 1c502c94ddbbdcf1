package service

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// maxSlices is the number of slices for the largest app.
const maxSlices = api.MaxReplicas / api.MaxEndpoints

// plan has the endpoint slices of one service or app to write and to delete.
type plan struct {
	put    []*api.Endpoints
	remove []*api.Endpoints
	status api.ServiceStatus
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p plan) String() string {
	var b strings.Builder
	for _, s := range p.put {
		fmt.Fprintf(&b, "~ %s", s.Meta.Name)

		for _, a := range s.Spec.Addresses {
			fmt.Fprintf(&b, " %s=%s", a.Pod, a.IP)

			for _, name := range slices.Sorted(maps.Keys(a.Ports)) {
				fmt.Fprintf(&b, ":%d", a.Ports[name])
			}

			if a.Host != "" {
				fmt.Fprintf(&b, "(%s)", a.Host)
			}

			if a.Draining || a.Unhealthy {
				fmt.Fprintf(&b, "(%s)", a.State())
			}

			if a.Spared {
				b.WriteString("(spared)")
			}
		}

		for _, ip := range s.Spec.Excluded {
			fmt.Fprintf(&b, " excludes:%s", ip)
		}

		for _, name := range slices.Sorted(maps.Keys(s.Spec.HoldPorts)) {
			fmt.Fprintf(&b, " holds:%d", s.Spec.HoldPorts[name])
		}

		b.WriteByte('\n')
	}

	for _, s := range p.remove {
		fmt.Fprintf(&b, "- %s\n", s.Meta.Name)
	}

	fmt.Fprintf(&b, "= endpoints=%d\n", p.status.Endpoints)

	if p.status.Reason != "" {
		fmt.Fprintf(&b, "= %s: %s\n", p.status.Reason, p.status.Message)
	}

	return b.String()
}

// writes returns the writes of the endpoint slices.
func (p plan) writes() (writes []batch.Write) {
	for _, s := range p.put {
		writes = append(writes, batch.Put(api.EndpointSlices, s))
	}

	for _, s := range p.remove {
		writes = append(writes, batch.Delete(api.EndpointSlices.Ref(s.Meta.Namespace, s.Meta.Name), s.Meta.UID))
	}

	return writes
}

// sliceTemplate has what the endpoint slices of a service or app have in common.
type sliceTemplate struct {
	owner  api.Ref
	labels map[string]string
	spec   api.EndpointsSpec // without addresses
	name   func(n int) string
}

func (t sliceTemplate) newSlice(n int, addresses []api.Endpoint) *api.Endpoints {
	s := &api.Endpoints{
		Meta: api.Meta{Name: t.name(n), Namespace: t.owner.Namespace, Labels: t.labels, Owner: &t.owner},
		Spec: t.spec,
	}
	s.Spec.Addresses = addresses

	return s
}

// updateSlices plans the changes after which the slices have exactly the wanted endpoints, by pod UID.
// An address stays in its slice as long as it exists, so that a change of one pod is one small write.
func (p *plan) updateSlices(t sliceTemplate, existing []*api.Endpoints, wanted map[string]api.Endpoint) {
	byName := map[string]*api.Endpoints{}
	for _, s := range existing {
		byName[s.Meta.Name] = s
	}

	// keepEndpoints takes its endpoints out of wanted, so that only those without a slice are added.
	addresses, found := keepEndpoints(t, byName, wanted)
	addresses = addEndpoints(addresses, wanted)

	// Empty slices are deleted, except for the first one, which is needed in three cases:
	//   - The service has changed. Proxies acknowledge only slices, so one is written even if it stays the same.
	//   - Edges need its HoldPorts to hold requests until a pod is ready.
	//   - It already exists. A stopping pod waits until all proxies have seen the revision of its service's slices,
	//     and without any slice it would not wait.
	isServiceChanged := t.spec.ServiceRevision != 0
	needsFirst := isServiceChanged || len(t.spec.HoldPorts) > 0 || byName[t.name(0)] != nil

	if needsFirst && len(addresses) == 0 {
		addresses = append(addresses, nil)
	}

	for n, list := range addresses {
		current := byName[t.name(n)]
		next := t.newSlice(n, list)
		isNeeded := len(list) > 0 || (n == 0 && needsFirst)
		isOutdated := current == nil || (n == 0 && isServiceChanged) || !hasSameContent(current.Spec, next.Spec)

		switch {
		case isNeeded && isOutdated:
			p.put = append(p.put, next)
		case !isNeeded && current != nil:
			p.remove = append(p.remove, current)
		}
	}

	for _, s := range existing {
		if !found[s.Meta.Name] { // its name is none of the numbered ones
			p.remove = append(p.remove, s)
		}
	}
}

// hasSameContent reports whether two slices differ at most in ServiceRevision, which describes only one write.
func hasSameContent(a, b api.EndpointsSpec) bool {
	a.ServiceRevision = b.ServiceRevision
	return reflect.DeepEqual(a, b)
}

// keepEndpoints returns the endpoints that stay in each of the existing slices, by its number, and the names of
// these slices. It removes the endpoints from wanted.
func keepEndpoints(
	t sliceTemplate, existing map[string]*api.Endpoints, wanted map[string]api.Endpoint,
) (addresses [][]api.Endpoint, found map[string]bool) {
	found = map[string]bool{}

	// Deleted slices leave gaps in the numbers, so the search goes on until it has found all slices. The limit on n
	// ends it if a slice has a name without such a number.
	for n := 0; len(found) < len(existing) && n <= len(existing)+maxSlices; n++ {
		s := existing[t.name(n)]
		if s == nil {
			addresses = append(addresses, nil)
			continue
		}

		found[s.Meta.Name] = true

		var kept []api.Endpoint
		for _, a := range s.Spec.Addresses {
			if e, ok := wanted[a.UID]; ok && len(kept) < api.MaxEndpoints {
				kept = append(kept, e)
				delete(wanted, a.UID)
			}
		}

		addresses = append(addresses, kept)
	}

	return addresses, found
}

// addEndpoints adds the wanted endpoints to the first slices that have room, and adds slices if necessary.
func addEndpoints(addresses [][]api.Endpoint, wanted map[string]api.Endpoint) [][]api.Endpoint {
	added := slices.SortedFunc(maps.Values(wanted), func(a, b api.Endpoint) int {
		return strings.Compare(a.Pod, b.Pod)
	})
	for n := 0; len(added) > 0; n++ {
		if n == len(addresses) {
			addresses = append(addresses, nil)
		}

		free := min(api.MaxEndpoints-len(addresses[n]), len(added))
		addresses[n] = append(addresses[n], added[:free]...)
		added = added[free:]
	}

	return addresses
}
