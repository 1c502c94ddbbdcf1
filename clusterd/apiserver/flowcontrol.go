package apiserver

import (
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/flowcontrol"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// Limits of flow control. A request occupies one or more slots while it runs, and is queued until they are free.
// Requests wait for the disk as much as for a processor, so there are many more slots than processors. Admins have
// slots of their own, so that they can stop whatever uses up the others.
var (
	userLimits  = flowcontrol.Config{Slots: 128, SlotsPerClient: 32, QueuedPerClient: 256}
	adminLimits = flowcontrol.Config{Slots: 64, SlotsPerClient: 64, QueuedPerClient: 1024}
)

// effectsLimits apply to POST /v1/effects, which computes what a change would break. It has few slots, because it is
// CPU-bound and may read the whole cluster. The queue holds 20 Terraform plans with one token, at 10 requests each.
var effectsLimits = flowcontrol.Config{Slots: 3, SlotsPerClient: 2, QueuedPerClient: 256}

// objectsPerSlot is how many objects of a list take one more slot.
const objectsPerSlot = 250

// adminRight is a right that only admins have.
var adminRight = api.Right{Namespace: api.Every, Kind: api.Every, Verb: api.Every}

// A user or node can have openShare percent of the open requests that others leave: 2,000 at most. That bounds
// watches and streams, which hold memory, but no slot.
const (
	maxOpenRequests = 200_000
	openShare       = 1
)

// nameLimitedCaller returns the name under which the connections and open requests of a caller are counted.
// It is empty for servers and admins, which have no limit.
func nameLimitedCaller(by state.Caller) string {
	isTenant := by.Role == state.RoleUser && !by.Rights.Allows(adminRight)
	if isTenant || by.Role == state.RoleNode {
		return by.Identity.String()
	}

	return ""
}

// beginRequest counts an authenticated request until the caller calls end.
func (s *Server) beginRequest(r *request) (end func(), err error) {
	name := nameLimitedCaller(r.By)

	switch {
	case name == "":
		return func() {}, nil
	case limit.IsAnonymous(r.Request):
		// After authentication, a connection stays anonymous only if its caller has too many others.
		return nil, api.Errorf(api.TooMany, "%s has %d connections to this server, which is the limit: close some",
			name, limit.MaxUserConnections)
	case !s.openRequests.Acquire(name, openShare):
		return nil, api.Errorf(api.TooMany, "%s has too many open requests: end some watches or streams", name)
	}

	return func() { s.openRequests.Release(name) }, nil
}

// acquireSlots waits until flow control lets r start. Requests that keep the cluster
// running never wait: those of controllers and of other servers, and the leases and
// statuses of nodes.
func (s *Server) acquireSlots(r *request) error {
	queue := s.userQueue
	switch id := r.By.Identity; {
	case id.Role == state.RoleSystem, id.Role == state.RoleServer, id.Role == state.RoleNode && r.Routine:
		return nil
	case id.Role == state.RoleUser && r.By.Rights.Allows(adminRight):
		queue = s.adminQueue
	}

	release, err := queue.Acquire(r.Context(), r.By.Identity.String(), s.slotsFor(r))
	if err != nil {
		return err
	}

	r.Release = sync.OnceFunc(release)

	return nil
}

// slotsFor returns how many slots r needs. The size of a list is only known afterwards,
// so it is estimated by that of earlier ones.
func (s *Server) slotsFor(r *request) int {
	// A watch with from sends only changes, and no list.
	if r.Operation != httpapi.OperationList || r.URL.Query().Get("from") != "" {
		return 1
	}

	n := int(s.listSize(r.Kind).Load())
	if page, err := strconv.Atoi(r.URL.Query().Get("limit")); err == nil && page > 0 {
		n = min(n, page)
	}

	return 1 + n/objectsPerSlot
}

// recordListSize remembers how many objects a list returned. The estimate follows
// larger lists at once and smaller ones slowly.
func (s *Server) recordListSize(k *state.Kind, n int) {
	size := s.listSize(k)
	size.Store(max(int64(n), size.Load()*7/8))
}

func (s *Server) listSize(k *state.Kind) *atomic.Int64 {
	size, _ := s.listSizes.LoadOrStore(k, new(atomic.Int64))
	return size.(*atomic.Int64)
}
