package apiserver

import (
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/flowcontrol"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Limits of flow control. Requests wait for the disk as much as for a processor, so
// there are many more slots than processors. Admins have slots of their own, so that
// they can stop whatever uses up the others.
var (
	userLimits  = flowcontrol.Config{Slots: 128, SlotsPerClient: 32, QueuedPerClient: 256}
	adminLimits = flowcontrol.Config{Slots: 64, SlotsPerClient: 64, QueuedPerClient: 1024}
)

// objectsPerSlot is how many objects of a list take one more slot.
const objectsPerSlot = 250

// adminRight is a right that only admins have.
var adminRight = api.Right{Namespace: api.Every, Kind: api.Every, Verb: api.Every}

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
	if r.Operation != httpapi.OperationList || r.URL.Query().Get("from") != "" {
		return 1
	}

	n := int(s.listSize(r.Kind).Load())
	if limit, err := strconv.Atoi(r.URL.Query().Get("limit")); err == nil && limit > 0 {
		n = min(n, limit)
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
