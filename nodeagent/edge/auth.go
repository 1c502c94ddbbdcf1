//go:build linux

package edge

import (
	"context"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/limit"
)

// defaultAuthTimeout limits the check of one request, including its wait for the CPU or for a sleeping service.
const defaultAuthTimeout = defaultHold

// login is the state of a request for the auth of its rule.
type login struct {
	credentials []string // the Authorization header of the client, which the pod may not get
	cookies     []string // that auth services have set
	isChecked   bool     // by the rule, or by the one that has delegated the request
}

// authenticate checks the login of a client. If it is refused, authenticate returns a failure or responds.
func (x *exchange) authenticate() *failure {
	hasSlot := x.proxy.requests.tryAcquireClient(x)
	if !hasSlot {
		return errTooManyOpen
	}

	defer x.proxy.requests.releaseClient(x)

	ctx, cancel := context.WithTimeout(x.in.Context(), x.proxy.authTimeout)
	defer cancel()

	x.login.isChecked = true

	switch auth := x.rule.Auth; {
	case auth.Basic != "":
		return x.checkPassword(ctx)
	case auth.Service != "":
		return x.askAuthService(ctx)
	}

	return errUnknownProtection // a kind of auth that a later version has added
}

// checkPassword is basic auth (RFC 7617). The pod gets the user instead of the credentials.
func (x *exchange) checkPassword(ctx context.Context) *failure {
	users := x.route.trust.users[x.rule.Auth.Basic]
	if users == nil {
		return errTrustMissing
	}

	credentials := http.Request{Header: http.Header{"Authorization": x.login.credentials}}

	user, password, isValid := credentials.BasicAuth()
	if isValid {
		var err error

		isValid, err = x.proxy.passwords.Check(ctx, users, user, password, x.route.namespace, limit.ClientKey(x.client))
		if err != nil {
			return x.failAuth(err)
		}
	}

	if !isValid {
		x.w.Header().Set("WWW-Authenticate", `Basic realm="`+x.host+`", charset="UTF-8"`)
		return errUnauthorized
	}

	removeHeader(x.in.Header, "Authorization")
	x.in.Header.Set("X-Forwarded-User", user)

	return nil
}

// failAuth returns the failure for a login that could not be checked.
func (x *exchange) failAuth(cause error) *failure {
	if x.in.Context().Err() != nil {
		return errClientClosed
	}

	x.cause = cause

	return errAuthUnavailable
}
