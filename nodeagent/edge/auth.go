//go:build linux

package edge

import (
	"context"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// defaultAuthTimeout limits the check of one request, including its wait for the CPU or for a sleeping service.
const defaultAuthTimeout = api.DefaultHold

// hasAuth reports whether the rule, or the one that has delegated the request, requires a login.
func (m match) hasAuth() bool {
	return m.rule.Auth.IsRequired() || (m.delegator != nil && m.delegator.hasAuth())
}

// authenticate checks the login of a client, whose Authorization header is credentials. If the login is refused,
// authenticate returns a failure or responds.
func (p *Proxy) authenticate(w *response, req *request, m match, credentials []string) *failure {
	// A check can wait for long, so it counts against the client's limit of open requests. Proxy.forward applies that
	// limit only after the check.
	hasSlot := p.slots.short.tryAcquireClient(req)
	if !hasSlot {
		return errTooManyOpen
	}

	defer p.slots.short.releaseClient(req)

	ctx, cancel := context.WithTimeout(req.in.Context(), p.authTimeout)
	defer cancel()

	switch auth := m.rule.Auth; {
	case auth.BasicSecret != "":
		return p.checkPassword(ctx, w, req, m, credentials)
	case auth.Service != "":
		return p.askAuthService(ctx, w, req, m, credentials)
	}

	return errUnknownField // a kind of auth that a later version has added
}

// checkPassword is basic auth (RFC 7617). The pod gets the user instead of the credentials.
func (p *Proxy) checkPassword(ctx context.Context, w *response, req *request, m match, credentials []string) *failure {
	// Basic names a list of users. If the edge lacks that list, the rule fails closed.
	users := m.route.trust.users[m.rule.Auth.BasicSecret]
	if users == nil {
		return errTrustMissing
	}

	login := http.Request{Header: http.Header{"Authorization": credentials}} // only to use the parser of net/http

	user, password, isValid := login.BasicAuth()
	if isValid {
		var err error

		isValid, err = p.passwords.Check(ctx, users, user, password, m.route.namespace, limit.ClientKey(req.client))
		if err != nil {
			return failAuth(req.in, err)
		}
	}

	if !isValid {
		w.out.Header().Set("WWW-Authenticate", `Basic realm="`+req.host+`", charset="UTF-8"`)
		return errUnauthorized
	}

	removeHeader(req.in.Header, "Authorization")
	req.in.Header.Set("X-Forwarded-User", user)

	return nil
}

// failAuth returns the failure for a login that could not be checked.
func failAuth(in *http.Request, cause error) *failure {
	if in.Context().Err() != nil {
		return errClientClosed
	}

	return errAuthUnavailable.withCause(cause)
}
