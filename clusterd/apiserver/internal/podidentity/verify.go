package podidentity

import (
	"errors"
	"fmt"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

var errForeign = errors.New("the token is not signed with an identity key of this cluster")

// Verify returns the claims of a valid token whose pod has not ended. The caller must check the audience. The text
// of an error is for whoever has sent the token.
func (i *Issuer) Verify(snap *state.Snapshot, token string) (api.LoginClaims, error) {
	// The sender is not authenticated, and deeply nested JSON is costly to decode (decision 115).
	if !wire.IsPlausibleJWT(token) {
		return nil, errForeign
	}

	parsed, err := jwt.ParseSigned(token, []jose.SignatureAlgorithm{jose.RS256})
	if err != nil {
		return nil, errForeign
	}

	set, err := i.Keyring.Open(snap.Get(keyring.Key))
	if err != nil {
		return nil, errors.New("the server cannot read its keys: see its log")
	}

	now := time.Now()

	var c claims
	if err := parsed.Claims(set.Identity.Published(now).Public(), &c); err != nil {
		return nil, errForeign
	}

	switch expiry := c.Expiry.Time(); {
	case c.Issuer != i.URL:
		return nil, fmt.Errorf("the claim iss is not accepted with %s: set the same issuer on all servers", c.Issuer)
	case !now.Before(expiry):
		return nil, fmt.Errorf("the claim exp is in the past: the token expired on %s; read its file again",
			expiry.UTC().Format(time.RFC3339))
	}

	verified := c.toLoginClaims()

	return verified, CheckPod(snap, verified)
}

// toLoginClaims returns the claims that the rules of a login can compare.
func (c claims) toLoginClaims() api.LoginClaims {
	all := api.LoginClaims{"aud": c.Audience}

	for name, value := range map[string]string{
		"iss":       c.Issuer,
		"sub":       c.Subject,
		"namespace": c.Namespace,
		"app":       c.App,
		"job":       c.Job,
		"pod":       c.Pod,
		"pod_uid":   c.PodUID,
		"node":      c.Node,
		"node_uid":  c.NodeUID,
	} {
		if value != "" {
			all[name] = []string{value}
		}
	}

	return all
}

// CheckPod returns an error if the pod in verified claims has ended, or if its node was deleted. A stateful pod
// outlasts its node, whose machine may have been stolen with the tokens.
func CheckPod(snap *state.Snapshot, verified api.LoginClaims) error {
	ref := api.Pods.Ref(verified.First("namespace"), verified.First("pod"))

	pod := snap.Get(state.Pods.Key(ref.Namespace, ref.Name))
	if pod == nil || pod.Meta.UID != verified.First("pod_uid") || state.PhaseOf(pod).HasEnded() {
		return fmt.Errorf("the token belongs to %s, which has ended", ref)
	}

	node := snap.Get(state.Nodes.Key("", verified.First("node")))
	if node == nil || node.Meta.UID != verified.First("node_uid") {
		return fmt.Errorf("the token belongs to %s, whose node %s was deleted", ref, verified.First("node"))
	}

	return nil
}
