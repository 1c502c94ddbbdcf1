package membership

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Issuer has the keys that machines get when they join.
type Issuer interface {
	// Issue signs the certificate request of a machine. Request and certificate are PEM.
	Issue(csr []byte, role, name string) (certificate []byte, err error)
	// CA returns the certificates of the cluster's CA as PEM.
	CA() []byte
	// GossipKeys returns the keys that decrypt gossip. The last one encrypts.
	GossipKeys() [][]byte
}

const maxJoinBody = 32 << 10

const (
	joinRequestPrefix = "join-" // of the request IDs of joins
	// JoinGrace is how long the name of a machine is reserved after it joined, until its
	// node reports its health.
	JoinGrace = 15 * time.Second
)

// ServeJoin handles POST /v1/join, which exchanges a join token for the certificate of a node
// or server. It is the only route without authentication.
func (m *Manager) ServeJoin(w http.ResponseWriter, r *httpapi.Request) error {
	if m.Issuer == nil {
		return api.Errorf(api.Unready, "this server has no CA, so machines cannot join through it")
	}

	req, err := httpapi.DecodeBody[pki.JoinRequest](w, r, maxJoinBody, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	req.Role = cmp.Or(req.Role, pki.Node)
	r.Credential = "token:" + req.ID

	kind := state.Nodes
	if req.Role == pki.Server {
		kind = state.Servers
	}

	r.AddAuditedAction(api.VerbJoin, kind.Ref("", req.Name))

	if err := validateJoinRequest(req); err != nil {
		return err
	}

	var node pki.JoinNode

	commit := func(t *admission.Txn) (err error) {
		if req.Role == pki.Server {
			return m.joinServer(t, req)
		}

		node, err = m.joinNode(t, req)

		return err
	}

	// The request ID depends on the public key. A repeated request gets a certificate for the
	// same key, which is useless to anyone else.
	by := state.Caller{
		Identity:  state.Identity{Role: state.Role(req.Role), Name: req.Name},
		Program:   r.UserAgent(),
		RequestID: joinRequestPrefix + pki.HashSecret(req.CSR),
	}

	// Sign before anything is written, so that an invalid request does not use the token.
	if _, err := m.Admission.DryRun(r.Context(), by, commit); err != nil {
		return err
	}

	cert, err := m.sign(req.CSR, req.Role, req.Name)
	if err != nil {
		return err
	}

	revision, err := m.Admission.Commit(r.Context(), by, commit)
	if err != nil {
		return err
	}

	r.By = by
	resp := m.joinResponse(cert, node)
	if req.Role == pki.Server {
		resp.Server, err = m.prepareServer(r.Context(), req)
		if err != nil {
			return err
		}
	}

	m.Log.Info("machine joined",
		"role", req.Role, "name", req.Name, "address", req.Address, "subnet", node.Subnet, "token", req.ID)

	w.Header().Set("Cache-Control", "no-store")
	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(resp))

	return nil
}

func validateJoinRequest(req pki.JoinRequest) error {
	var errs api.Errors
	errs.Add("name", api.CheckName(req.Name))

	if req.CSR == "" {
		errs.Add("csr", api.ErrRequired)
	}

	if req.Role != pki.Node && req.Role != pki.Server {
		errs.Addf("role", "must be node or server, got %q", req.Role)
	}

	if errs != nil {
		return state.Invalid(api.Ref{}, errs)
	}

	return nil
}

// sign returns the certificate for a request of a machine.
func (m *Manager) sign(csr string, role pki.Role, name string) ([]byte, error) {
	cert, err := m.Issuer.Issue([]byte(csr), string(role), name)
	if err != nil {
		return nil, state.Invalid(api.Ref{}, api.Errors{{Path: "csr", Message: "cannot be signed: " + err.Error()}})
	}

	return cert, nil
}

// joinResponse returns what a machine needs to take part in the cluster.
func (m *Manager) joinResponse(cert []byte, node pki.JoinNode) pki.JoinResponse {
	return pki.JoinResponse{
		Certificate: string(cert),
		CA:          string(m.Issuer.CA()),
		GossipKeys:  m.Issuer.GossipKeys(),
		Node:        node,
		Cluster: pki.JoinCluster{
			PodsCIDR:     m.Admission.Networks.Pods.String(),
			ServicesCIDR: m.Admission.Networks.Services.String(),
		},
		Servers: m.listServerAddresses(),
	}
}

// listServerAddresses returns the API addresses of all servers.
func (m *Manager) listServerAddresses() []string {
	var out []string
	if snap := m.Cache.Current(); snap != nil {
		snap.Each(state.Servers.Prefix(""), "", func(o *state.Object) bool {
			var spec api.ServerSpec
			if json.Unmarshal(o.Spec, &spec) == nil {
				out = append(out, spec.Address)
			}

			return true
		})
	}

	return out
}

// joinNode counts the use of the token and creates the node in one transaction. An existing
// node keeps its subnet, because its machine may have lost its key. It fails if a machine with
// that name is alive.
func (m *Manager) joinNode(t *admission.Txn, req pki.JoinRequest) (pki.JoinNode, error) {
	isRetry := isRetriedJoin(t, state.Nodes, req)

	countUse, err := checkJoinToken(t, req, isRetry)
	if err != nil {
		return pki.JoinNode{}, err
	}

	node := t.Read(state.Nodes.Key("", req.Name))
	if node == nil {
		in, err := admission.ParseSpec(state.Nodes, "", req.Name, state.Marshal(api.Node{
			Meta: api.Meta{Name: req.Name, Labels: req.Labels},
		}))
		if err != nil {
			return pki.JoinNode{}, err
		}

		node, _, err = admission.PutSpec(t, in, admission.Precondition{})
		if err != nil {
			return pki.JoinNode{}, err
		}
	} else if !isRetry {
		if err := m.checkNameIsFree(node); err != nil {
			return pki.JoinNode{}, err
		}

		node = node.Copy()
		admission.RecordWriter(t, node)
		t.Put(node)
	}

	var effective api.NodeSpec
	if err := json.Unmarshal(node.Effective, &effective); err != nil {
		return pki.JoinNode{}, fmt.Errorf("decode effective of %s: %w", node.Ref(), err)
	}

	countUse()

	return pki.JoinNode{Name: req.Name, Subnet: effective.Subnet}, nil
}

// checkJoinToken checks the join token of a request. The returned function counts its use,
// except for a retry, which was counted before.
func checkJoinToken(t *admission.Txn, req pki.JoinRequest, isRetry bool) (countUse func(), err error) {
	var stored *state.Object
	var token api.Token
	if httpapi.IsPlausibleName(req.ID) {
		stored = t.Read(state.Tokens.Key("", req.ID))
		if stored != nil {
			if err := json.Unmarshal(stored.Body, &token); err != nil {
				return nil, fmt.Errorf("decode %s: %w", stored.Ref(), err)
			}
		}
	}

	fix := "create a new one with clusterd token create --role " + string(req.Role)
	reject := func(format string, args ...any) (func(), error) {
		return nil, api.Errorf(api.Unauthenticated, format, args...)
	}
	switch {
	case !pki.HashMatches(token.Spec.Hash, req.Secret):
		return reject("unknown join token: it was revoked or mistyped; %s", fix)
	case !token.Spec.Joins():
		return reject("this is not a join token, but a token with the role %s; %s", token.Spec.Role, fix)
	case token.Spec.Role != string(req.Role):
		return reject("this join token is for a %s, not for a %s; %s", token.Spec.Role, req.Role, fix)
	case auth.IsExpired(&token, t.Now):
		return reject("the join token expired on %s; %s", admission.FormatTime(token.Spec.ExpiresAt), fix)
	case token.Spec.Name != "" && token.Spec.Name != req.Name:
		return reject("the join token is for %s %s, but this machine has the name %s: start it with --name %s, or %s",
			req.Role, token.Spec.Name, req.Name, token.Spec.Name, fix)
	case token.Spec.MaxUses > 0 && token.Status.Uses >= token.Spec.MaxUses && !isRetry:
		return reject("the join token has reached its limit of %d uses; %s", token.Spec.MaxUses, fix)
	}

	return func() {
		if !isRetry {
			used := stored.Copy()
			used.Status = state.Marshal(api.TokenStatus{Uses: token.Status.Uses + 1, LastUsed: t.Now})
			t.Put(used)
		}
	}, nil
}

// checkNameIsFree returns an error if another machine uses the name of node. The health of a
// node lags behind, so the error is retryable if the machine is not connected.
func (m *Manager) checkNameIsFree(node *state.Object) error {
	var status api.NodeStatus
	if len(node.Status) > 0 {
		if err := json.Unmarshal(node.Status, &status); err != nil {
			return fmt.Errorf("decode status of %s: %w", node.Ref(), err)
		}
	}

	const fix = "if it is this machine, stop its nodeagent and wait until the node is dead; " +
		"to replace it, first run clusterd delete node %s; otherwise start this machine with another --name"

	switch verdict := status.Health.Verdict; {
	case slices.Contains(m.ConnectedNodes(), node.Meta.Name):
		return state.Conflict(api.Conflict, node.Ref(), "a machine with this name is connected: "+fix, node.Meta.Name)
	case verdict == api.VerdictReady || verdict == api.VerdictNotReady || verdict == api.VerdictAgentDown:
		return state.Conflict(api.Unready, node.Ref(),
			"a machine with this name was alive a moment ago, its node is %s: "+fix, verdict, node.Meta.Name)
	case verdict == "" || verdict == api.VerdictJoining:
		age := api.Now().Sub(node.Meta.WrittenAt)
		if age < JoinGrace && strings.HasPrefix(node.Meta.WriteID, joinRequestPrefix) {
			return state.Conflict(api.Unready, node.Ref(),
				"another machine joined with this name %s ago: start this machine with another --name; "+
					"if it is the same machine, try again in a few seconds",
				age.Round(time.Second))
		}
	}

	return nil
}

// isRetriedJoin reports whether the same request has already created the member, and only its
// response was lost. A retry must not use the token twice.
func isRetriedJoin(t *admission.Txn, kind *state.Kind, req pki.JoinRequest) bool {
	member := t.Peek(kind.Key("", req.Name))
	return member != nil && t.By.RequestID != "" && member.Meta.WriteID == t.By.RequestID
}

// ServeRenew handles POST /v1/renew, which gives a node a new certificate. Servers sign their
// own, because they have the key of the CA.
func (m *Manager) ServeRenew(w http.ResponseWriter, r *httpapi.Request) error {
	if m.Issuer == nil {
		return api.Errorf(api.Unready, "this server has no CA, so it cannot renew certificates")
	}

	if r.By.Role != state.RoleNode {
		return api.Errorf(api.Denied,
			"only nodes can renew their certificate here, and must use that certificate for the request")
	}

	req, err := httpapi.DecodeBody[pki.RenewRequest](w, r, maxJoinBody, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	snap, err := r.Latest(m.Cache)
	if err != nil {
		return err
	}

	o := snap.Get(state.Nodes.Key("", r.By.Name))
	if o == nil { // deleted after the request was authenticated
		return state.NotFound(state.Nodes.Ref("", r.By.Name))
	}

	typed, err := o.Typed()
	if err != nil {
		return err
	}

	cert, err := m.sign(req.CSR, pki.Node, r.By.Name)
	if err != nil {
		return err
	}

	node := pki.JoinNode{Name: r.By.Name, Subnet: typed.(*api.Node).Effective.Subnet}
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(m.joinResponse(cert, node)))

	return nil
}
