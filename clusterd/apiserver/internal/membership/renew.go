package membership

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http"
	"regexp"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// The holder of a node is the machine that has its newest key. Each renewal replaces the key, so of two machines
// with copies of one disk only one remains (decision 59).

// serveRenew handles POST /v1/renew, which gives a node a new key and certificate. A node calls it before
// its certificate expires, and after each boot. Servers sign their own, because they have the key of the CA.
//
// The handshake has proved only that the caller has the key of its certificate.
func (m *Manager) serveRenew(w http.ResponseWriter, r *httpapi.Request) error {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return api.Errorf(api.Unauthenticated, "a renewal requires the certificate of a node, which may have expired")
	}

	current := pki.ReadCredential(r.TLS.PeerCertificates[0])
	name := current.ID.Name
	r.Credential = current.ID.String()
	r.AddAuditedAction(api.VerbJoin, api.Nodes.Ref("", name))

	switch {
	case current.ID.Role != pki.Node || !httpapi.IsPlausibleName(name):
		return api.Errorf(api.Denied, "only nodes can renew their certificate here")
	case m.Issuer == nil:
		return api.Errorf(api.Unready, "this server has no CA, so it cannot renew certificates")
	case !m.Leadership.IsLeader():
		// After the servers have moved, a node may know only this one, and needs the others' addresses to find the
		// leader. The handshake has not verified the certificate, so the signature check keeps them from strangers.
		if chain := r.TLS.PeerCertificates; pki.IsSignedBy(chain[:min(len(chain), maxChain)], m.Issuer.CA()) {
			w.Header()[pki.HeaderServers] = m.listServerAddresses()
		}

		return api.Errorf(api.Unready, "this server is not the leader, and only the leader renews certificates")
	}

	if err := m.limitUnknownKeys(w, r, current); err != nil {
		return err
	}

	body, err := httpapi.DecodeBody[pki.RenewRequest](w, r, maxJoinBody, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	req, err := parseKeyRequest(body.CSR, body.Retry, body.Machine)
	if err != nil {
		return err
	}

	req.current = current

	snap, err := m.Cache.Latest(r.Context())
	if err != nil {
		return err
	}

	node := state.View[*api.Node](snap.Get(state.Nodes.Key("", name)))
	if node == nil {
		return newDeletedError(name)
	}

	holder, err := m.renew(r, snap, node, req)
	if err != nil {
		return err
	}

	cert, err := m.Issuer.Issue([]byte(body.CSR), current.ID, holder)
	if err != nil {
		return err
	}

	resp := m.joinResponse(cert, pki.JoinNode{Name: name, Subnet: node.Effective.Subnet})

	w.Header().Set("Cache-Control", "no-store")
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(resp))

	return nil
}

// limitUnknownKeys returns an error if a host asks too often without the current key of a node. It reads
// only the cache. Callers with that key always pass, so nobody can lock out a node from the same address.
func (m *Manager) limitUnknownKeys(w http.ResponseWriter, r *httpapi.Request, caller pki.Credential) error {
	hasKey := func(snap *state.Snapshot) bool {
		id, err := decodeIdentity(snap.Get(state.NodeIdentityKey(caller.ID.Name)))
		return err == nil && id.Key == caller.Key
	}

	if m.trustIf(w, r, hasKey) {
		return nil
	}

	if !m.unknownKeys.Take(r.RemoteHost(), unknownKeyRate, 1) {
		return api.Errorf(api.TooMany,
			"too many renewals from this address lack the current key of their node: try again in a second")
	}

	return nil
}

// machineField matches the boot ID and the addresses of a machine. Events and certificates contain them.
var machineField = regexp.MustCompile(`^[\w.:-]{0,100}$`)

// parseKeyRequest returns the request of a machine if its certificate can be signed.
func parseKeyRequest(csr, retry string, machine pki.Machine) (keyRequest, error) {
	key, err := pki.ReadRequestKey([]byte(csr))
	if err != nil {
		return keyRequest{}, state.InvalidField(api.Ref{}, "csr", "cannot be signed: %s", err) // about no object
	}

	for _, field := range []string{machine.Boot, machine.Address, machine.MAC} {
		if !machineField.MatchString(field) {
			return keyRequest{}, state.InvalidField(api.Ref{}, "boot",
				"boot, address and mac must have at most 100 letters, digits and characters of .:_-")
		}
	}

	return keyRequest{machine: machine, key: key, retry: retry}, nil
}

// renew replaces the key of a node if the caller may have it, and returns the holder of the new one.
func (m *Manager) renew(
	r *httpapi.Request, snap *state.Snapshot, node *api.Node, req keyRequest,
) (next pki.Holder, err error) {
	name := node.Meta.Name
	key := state.NodeIdentityKey(name)

	id, err := decodeIdentity(snap.Get(key))
	if err != nil {
		return next, err
	}

	holder, err := m.authenticateRenewal(id, req, r.TLS.PeerCertificates)
	if err != nil {
		return next, err
	}

	// The caller has proved to be the node, so the audit log names it as the author, and no longer needs the claim of
	// its certificate in Credential.
	r.By = state.Caller{Identity: state.Identity{Role: state.RoleNode, Name: name}, Program: r.UserAgent()}
	r.Credential = ""

	// Another machine with the same key must wait while the holder may still run, or pods would run twice.
	if err := m.checkHandover(r.Context(), snap, node, holder, req.machine); err != nil {
		return next, err
	}

	// The rate limit comes after the handover check. Otherwise a machine with a copy of the disk, which retries while
	// it waits to take over, could use up the renewals of the holder.
	if !m.renewals.Take(name, renewalRate, 1) {
		return next, api.Errorf(api.TooMany,
			"node %s renews its certificate too often: try again in %s", name, renewalRate.Interval)
	}

	return m.commitRenewal(r.Context(), r.By, id, req)
}

// commitRenewal stores the new key, unless the identity is no longer the one that was checked.
func (m *Manager) commitRenewal(
	ctx context.Context, by state.Caller, checked identity, req keyRequest,
) (next pki.Holder, err error) {
	_, err = m.Admission.Commit(ctx, by, func(t *admission.Txn) error {
		id, err := decodeIdentity(t.Read(state.NodeIdentityKey(by.Name)))
		if err != nil {
			return err
		}

		if id != checked {
			return api.Errorf(api.Unready, "the key of node %s has just changed: try again", by.Name)
		}

		next = stageIdentity(t, by.Name, id, req)

		return nil
	})

	return next, err
}

// authenticateRenewal compares the caller's certificate with id, the stored identity of its node, and returns the
// machine that runs as the node. It accepts a caller that has one of these:
//   - The stored key. The handshake has proved that the caller owns it, so no signature of the CA is needed.
//   - The previous key, with the retry secret of the last renewal. The response to that renewal was lost.
//   - A certificate of the CA that is newer than the stored key. The store was restored from an older snapshot.
func (m *Manager) authenticateRenewal(id identity, req keyRequest, chain []*x509.Certificate) (pki.Machine, error) {
	caller := req.current

	// The serial grows with each certificate of a node, so a higher one was issued after the key in the store.
	isNewer := caller.Holder.Serial > id.Holder.Serial
	isSigned := func() bool { return pki.IsSignedBy(chain[:min(len(chain), maxChain)], m.Issuer.CA()) }

	switch {
	case id.Key == "": // the node was declared again, and no machine has joined since
		return pki.Machine{}, newDeletedError(caller.ID.Name)
	case isNewer && isSigned():
		return caller.Holder.Machine, nil
	// A higher serial without a valid signature is refused even with the current key. Otherwise the caller could choose
	// the serial that the next certificate has to exceed.
	case isNewer:
		return pki.Machine{}, api.Errorf(api.Unauthenticated,
			"the cluster does not know the authority of this certificate: %s", describeRejoin(caller.ID.Name))
	case caller.Key == id.Key || id.isRetry(caller.Key, req.retry):
		return id.Holder.Machine, nil
	case caller.Key == id.Previous || isSigned(): // a former key of this node, which is worth an event
		return pki.Machine{}, m.refuseMachine(caller.ID.Name, id.Holder.Machine, req.machine)
	}

	// Anybody can make such a certificate, so the caller causes no event, and does not learn the holder.
	return pki.Machine{}, api.Errorf(pki.StatusSuperseded, "this machine does not have the current key of node %s: %s",
		caller.ID.Name, describeRejoin(caller.ID.Name))
}

// maxChain limits how many certificates of a caller are verified.
const maxChain = 4

// refuseMachine records that a machine has an old key of a node, and returns the error for that machine.
func (m *Manager) refuseMachine(node string, holder, refused pki.Machine) error {
	message := fmt.Sprintf(
		"refused the machine at %s, because node %s is the machine at %s, which has a newer key: "+
			"the disk is a copy or was rolled back; to make it a new node, empty its data directory and give it "+
			"another name; to make it this node, %s",
		refused, node, holder, describeRejoin(node))

	if m.refusals.Take(node, refusalRate, 1) {
		event := api.Event{Reason: api.ReasonRefused, Message: message, Warning: true}
		m.RecordEvent(api.Nodes.Ref("", node), event)
		m.Log.Warn("machine with an old key refused", "node", node, "machine", refused, "holder", holder)
	}

	return api.Errorf(pki.StatusSuperseded, "%s", message)
}

// describeRejoin returns how a machine without the key of a node becomes that node.
func describeRejoin(node string) string {
	return "start nodeagent with a token from clusterd token create --role node --machine " + node
}

func newDeletedError(node string) error {
	return api.Errorf(api.Unauthenticated, "node %s was deleted: join it again with a new token", node)
}
