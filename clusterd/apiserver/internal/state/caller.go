package state

import (
	"net/netip"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Role is the type of a caller.
type Role string

// The roles of callers.
const (
	RoleSystem Role = "system" // controllers and scheduler, in this process only
	RoleServer Role = "server" // a server's certificate
	RoleNode   Role = "node"   // a node's certificate
	RoleUser   Role = "user"   // a bearer token
)

// Identity is an authenticated caller. It prints as user:alice.
type Identity struct {
	Role Role
	Name string
}

func (i Identity) String() string {
	if i == (Identity{}) {
		return ""
	}

	return string(i.Role) + ":" + i.Name
}

// SystemCaller returns the caller for writes of a part of the server, such as "events".
func SystemCaller(name string) Caller {
	return Caller{Identity: Identity{Role: RoleSystem, Name: name}}
}

// Caller is an authenticated client, with the headers of its request that matter for writes.
type Caller struct {
	Identity
	GetRights GetRights   // for requests that last longer than the rights may
	Rights    api.Rights  // of a user
	Token     string      // name of a user's token
	Login     *api.Token  // the single sign-on session: the user's token or its parent; otherwise nil
	Address   netip.Addr  // from which it connects; invalid in this process
	Program   string      // User-Agent
	Origin    *api.Origin // run that the caller belongs to; nil if unknown
	Location  string      // of its Terraform state, see api.Meta.ClaimedFrom
	RequestID string      // idempotency key
	Fence     int64       // fencing token: required revision of FenceKey, which each new leader writes; 0 for none
}

// GetRights returns the rights that a caller has in a snapshot, or an error if its credentials
// are no longer valid.
type GetRights func(*Snapshot) (api.Rights, error)
