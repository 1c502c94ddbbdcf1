package client

import (
	"context"
	"errors"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TokenSource returns a bearer token that may change, such as that of a login. rejected is a token that a server
// has just refused, or empty. Its errors are those of a Client.
type TokenSource func(ctx context.Context, rejected string) (string, error)

// Token returns the bearer token for a request that the client does not send itself.
func (c *Client) Token(ctx context.Context) (string, error) {
	if c.tokens == nil {
		return c.token, nil
	}

	return c.tokens(ctx, "")
}

// doWithSource sends r with the token of the source. If a server refuses it, the source may have another one.
func (c *Client) doWithSource(ctx context.Context, r Request) (*http.Response, error) {
	token, err := c.tokens(ctx, "")
	if err != nil {
		return nil, err
	}

	resp, err := c.withToken(token).Do(ctx, r)

	// The second call has a new idempotency key, so it must not follow an attempt that may have written. A stream
	// cannot be read twice.
	refusal, ok := errors.AsType[*api.Error](err)
	if !ok || refusal.Code != api.Unauthenticated || refusal.Uncertain || r.Stream != nil {
		return resp, err
	}

	next, err := c.tokens(ctx, token)
	if err != nil {
		return nil, err
	}

	if next == token {
		return nil, refusal
	}

	return c.withToken(next).Do(ctx, r)
}

// withToken returns a copy of c with a fixed token.
func (c *Client) withToken(token string) *Client {
	fixed := *c
	fixed.token = token
	fixed.tokens = nil

	return &fixed
}

// explainWatchEnd returns the error for a watch that a server has ended. If its token has ended, the error is
// transient: the next request gets another token from the source, or fails.
func (c *Client) explainWatchEnd(err *api.Error) error {
	if c.tokens != nil && err.Code == api.Unauthenticated {
		return api.Errorf(api.Unready, "%s", err.Message)
	}

	return err
}

// Login exchanges an ID token for a token of the cluster, or renews such a token.
func (c *Client) Login(ctx context.Context, req api.LoginRequest) (resp api.LoginResponse, err error) {
	err = c.withToken("").Call(ctx, http.MethodPost, api.LoginPath, nil, req, &resp)
	return resp, err
}

// Logout revokes a token of a login. One that has already ended is no error.
func (c *Client) Logout(ctx context.Context, token string) error {
	err := c.withToken(token).Call(ctx, http.MethodDelete, api.LoginPath, nil, nil, nil)
	if api.Is(err, api.Unauthenticated) {
		return nil
	}

	return err
}
