package auth

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Connections are the long-lived connections, such as watches, logs and tunnels. Their callers are
// authorized again regularly. All are checked together: thousands of nodes have a few each, and
// a timer for each would cost more than the connections themselves.
type Connections struct {
	Cache *state.Cache

	mu   sync.Mutex
	open map[*connection]struct{}
}

// connection is one open connection, and the action that its caller must stay allowed to do.
type connection struct {
	by     state.Caller
	action Action
	end    context.CancelCauseFunc
}

// Add registers a connection. The caller must call remove when the connection has ended. Review
// calls end with the reason when by may no longer do a.
func (c *Connections) Add(by state.Caller, a Action, end context.CancelCauseFunc) (remove func()) {
	conn := &connection{by: by, action: a, end: end}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.open == nil {
		c.open = map[*connection]struct{}{}
	}

	c.open[conn] = struct{}{}

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()

		delete(c.open, conn)
	}
}

// Review ends the connections whose callers are no longer authorized.
func (c *Connections) Review() {
	c.mu.Lock()
	all := slices.Collect(maps.Keys(c.open))
	c.mu.Unlock()

	for _, conn := range all {
		if err := c.check(conn); err != nil {
			conn.end(err)
		}
	}
}

// check returns an error if the caller of a connection is no longer authorized.
func (c *Connections) check(conn *connection) error {
	snap := c.Cache.Current()
	if snap == nil { // the cache has not been loaded yet
		return nil
	}

	rights, err := conn.by.GetRights(snap)
	if err != nil {
		return err
	}

	// Only the roles of users change. For machines, it is enough that their credentials are still valid. Tunnels and
	// node streams register an empty action, so there is no permission to check for them.
	if conn.by.Role != state.RoleUser || conn.action.Kind == nil {
		return nil
	}

	by := conn.by
	by.Rights = rights

	return Authorize(by, conn.action)
}

// RevocationReason returns why Review ended the connection with ctx, or nil if it did not.
func RevocationReason(ctx context.Context) error {
	if reason, ok := errors.AsType[*api.Error](context.Cause(ctx)); ok {
		return reason
	}

	return nil
}
