package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// joinServer counts the use of the token and creates the Server in one transaction. It removes
// dead servers, so the name of a dead server can be reused.
func (m *Manager) joinServer(t *admission.Txn, req pki.JoinRequest) (pki.JoinNode, error) {
	var none pki.JoinNode
	servers := state.Servers

	isRetry := isRetriedJoin(t, servers, req)
	countUse, err := checkJoinToken(t, req, isRetry)
	if err != nil || isRetry {
		return none, err
	}

	if err := checkJoinLevel(t, req); err != nil {
		return none, err
	}

	if err := m.checkStoreMode(req); err != nil {
		return none, err
	}

	var errs api.Errors

	addresses := map[string]string{"address": req.Address, "gossip": req.Gossip}
	if m.External == nil {
		addresses["peer"] = req.Peer
	}

	for path, a := range addresses {
		if host, _, err := net.SplitHostPort(a); err != nil || host == "" || net.ParseIP(host).IsUnspecified() {
			errs.Addf(path, "must be a host:port that the other servers can connect to, got %q", a)
		}
	}

	if errs != nil {
		return none, state.Invalid(servers.Ref("", req.Name), errs)
	}

	for _, o := range listServers(t) {
		var spec api.ServerSpec
		if err := json.Unmarshal(o.Spec, &spec); err != nil {
			return none, fmt.Errorf("decode %s: %w", o.Ref(), err)
		}

		switch {
		case m.isDead(o):
			t.Read(o.Key)
			t.Remove(o.Key)
			recordRemoval(t, o.Meta.Name)
			m.Log.Warn("removing a dead server, because a new one joins", "server", o.Meta.Name, "new_server", req.Name)
		case o.Meta.Name == req.Name:
			return none, state.Conflict(api.Unready, o.Ref(),
				"a server with this name was alive a moment ago: if it is this machine, try again in a few seconds; to replace it, first run clusterd delete server %s; otherwise start this machine with another --name",
				req.Name)
		case spec.Peer == req.Peer && req.Peer != "":
			return none, state.Conflict(api.Conflict, o.Ref(),
				"this server already uses the peer address %s: each server needs its own", req.Peer)
		}
	}

	in, err := admission.ParseSpec(servers, "", req.Name, state.Marshal(api.Server{
		Meta: api.Meta{Name: req.Name},
		Spec: api.ServerSpec{Address: req.Address, Gossip: req.Gossip, Peer: req.Peer},
	}))
	if err != nil {
		return none, err
	}

	created, _, err := admission.PutSpec(t, in, admission.Precondition{})
	if err != nil {
		return none, err
	}

	joining := created.Copy()
	joining.Status = state.Marshal(api.ServerStatus{
		Role:  api.ServerJoining,
		Level: req.Level,
		Message: "joined, but has not started yet: if it does not start, see its log, or remove it with clusterd delete server " +
			req.Name,
	})
	t.Put(joining)
	t.RemoveIfExists(removedKey(req.Name))
	countUse()

	return none, nil
}

// checkStoreMode returns an error if the new server would not use the same store as the others.
func (m *Manager) checkStoreMode(req pki.JoinRequest) error {
	switch {
	case m.External != nil && req.Peer != "":
		return api.Errorf(api.Conflict,
			"this cluster uses an external etcd with the prefix %s: start the server with --etcd-endpoints and the same --etcd-prefix",
			m.External.Prefix)
	case m.External == nil && m.storeMembership() == nil:
		return api.Errorf(api.Conflict, "this server keeps its state in memory, so no other server can join")
	case m.External == nil && req.Peer == "":
		return api.Errorf(api.Conflict,
			"this cluster does not use an external etcd: start the server without --etcd-endpoints")
	}

	return nil
}

func listServers(t *admission.Txn) (all []*state.Object) {
	t.Snapshot().Each(state.Servers.Prefix(""), "", func(o *state.Object) bool {
		all = append(all, o)
		return true
	})

	return all
}

// Limits for the time that a server waits until the store accepts a new member.
const (
	joinTimeout       = 12 * time.Second
	joinRetryInterval = 300 * time.Millisecond
)

// prepareServer adds a new server to the store, and returns the members and keys that it needs
// to start.
func (m *Manager) prepareServer(ctx context.Context, req pki.JoinRequest) (*pki.JoinServer, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()

	out := &pki.JoinServer{}
	if st := m.storeMembership(); st != nil {
		var err error
		if out.Members, err = m.addStoreMember(ctx, st, req); err != nil {
			return nil, err
		}
	}

	snap, err := m.Cache.Latest(ctx)
	if err != nil {
		return nil, err
	}

	set, err := m.Keyring.Open(snap.Get(keyring.Key))
	if err != nil {
		return nil, err
	}

	out.Keys = set.Encode()

	return out, nil
}

// addStoreMember adds the server to the members of the store, and returns the peer addresses of
// all members by name.
func (m *Manager) addStoreMember(
	ctx context.Context, st store.Membership, req pki.JoinRequest,
) (map[string]string, error) {
	for logged := ""; ; {
		err := removeStaleMember(ctx, st, req.Peer)
		if err == nil {
			err = st.AddLearner(ctx, req.Peer)
		}

		if err == nil {
			break
		}

		if !errors.Is(err, store.ErrUnsettled) {
			return nil, err
		}

		if logged != err.Error() {
			logged = err.Error()
			m.Log.Info("server cannot join yet, retrying", "server", req.Name, "reason", err)
		}

		state.Pause(ctx, joinRetryInterval)

		if ctx.Err() != nil {
			return nil, api.Errorf(api.Unready, "%s: %s", m.explainJoinDelay(ctx, st), err)
		}
	}

	members, err := st.Members(ctx)
	if err != nil {
		return nil, err
	}

	out := map[string]string{}
	for _, member := range members {
		switch {
		case member.Address == req.Peer:
			out[req.Name] = member.Address
		case member.Name != "":
			out[member.Name] = member.Address
		}
	}

	return out, nil
}

// explainJoinDelay returns why the store accepts no new member now.
func (m *Manager) explainJoinDelay(ctx context.Context, st store.Membership) string {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()

	members, err := st.Members(ctx)
	if err != nil {
		return "the members of the store cannot be listed"
	}

	names := serversByPeer(m.Cache.Current()) // the store has no name of members that never started
	for _, member := range members {
		switch name := names[member.Address]; {
		case !member.Learner || name == "":
		case member.Name == "":
			return fmt.Sprintf(
				"server %s is joining, and only one server can join at a time; if it does not start, run clusterd delete server %s",
				name, name,
			)
		default:
			return fmt.Sprintf("server %s is joining, and only one server can join at a time", name)
		}
	}

	return "the store accepts no new member while one of its members is unreachable"
}

// removeStaleMember removes the member that an earlier server had at the peer address of the
// one that joins. The leader would keep it, because the address is registered again, but the
// new server has none of its data.
func removeStaleMember(ctx context.Context, st store.Membership, address string) error {
	members, err := st.Members(ctx)
	if err != nil {
		return err
	}

	for _, member := range members {
		if hasStarted := member.Name != ""; hasStarted && member.Address == address {
			return st.Remove(ctx, member.ID)
		}
	}

	return nil
}
