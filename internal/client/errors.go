package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/sshdial"
)

// isBusy reports whether a server has rejected a request without executing it.
func isBusy(err error) bool { return api.Is(err, api.TooMany) }

// isLeaderless reports whether a server answered that the cluster is not ready. An error
// about a single object has a Ref, and does not count.
func isLeaderless(err error) bool {
	e, ok := errors.AsType[*api.Error](err)

	// Only the errors of a server have a title. The client makes its own Unready errors for failed connections.
	return ok && e.Code == api.Unready && e.Title != "" && e.Object == nil
}

// explainFailure returns the error of an attempt without a response.
func (c *Client) explainFailure(ctx context.Context, base string, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}

	if c.devCluster != "" && isDevClusterGone(base, err) {
		return DevClusterGone(c.devCluster, base)
	}

	return connectError(base, err)
}

// connectError turns a failed connection into an *api.Error with a hint for the user. A
// server certificate that does not verify is final (Denied) for people: only another server can
// help. Agents verify certificates themselves (the x509 errors below) and get a transient
// error, since they never give up.
func connectError(base string, err error) error {
	err = unwrapURL(err)
	if errors.Is(err, sshdial.ErrRefused) {
		return &api.Error{Code: api.Denied, Message: fmt.Sprintf("cannot reach %s: %s", base, err), Unreached: true}
	}

	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	_, isUnverified := errors.AsType[*tls.CertificateVerificationError](err)

	if isUnverified && isInvalid && invalid.Reason == x509.Expired { // that includes one that is not valid yet
		return api.Errorf(api.Denied,
			"the certificate of %s is not valid now: check the clocks of that server and of this machine (%s)",
			base, err)
	}

	if isUnverified {
		return api.Errorf(api.Denied,
			"the certificate of %s is not signed by this cluster's CA: check the address and CLUSTERD_CACERT (%s)",
			base, err)
	}

	// crypto/tls does not export the type of a received alert, so only its text shows that it is about a certificate.
	alert, ok := errors.AsType[*net.OpError](err)
	if ok && alert.Op == "remote error" && strings.Contains(alert.Err.Error(), "certificate") {
		return api.Errorf(
			api.Unready,
			"%s rejected this machine's certificate (%s): a node renews an expired one by itself; if it belongs to another cluster, join again with a new token",
			base,
			alert.Err,
		)
	}

	_, isUnknownAuthority := errors.AsType[x509.UnknownAuthorityError](err)
	_, isOtherHost := errors.AsType[x509.HostnameError](err)

	if isUnknownAuthority || isOtherHost || isInvalid {
		return api.Errorf(
			api.Unready,
			"the certificate of %s does not belong to a server of this cluster (%s): check the address and this machine's clock",
			base,
			err,
		)
	}

	return &api.Error{Code: api.Unready, Message: fmt.Sprintf("cannot reach %s: %s", base, err), Unreached: true}
}

// isUnreached reports whether the request failed without a response from any server.
func isUnreached(err error) bool {
	e, ok := errors.AsType[*api.Error](err)
	return ok && e.Unreached
}

func unwrapURL(err error) error {
	if u, ok := errors.AsType[*url.Error](err); ok {
		return u.Err
	}

	return err
}

func decodeError(resp *http.Response) *api.Error {
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 1<<20)) // the status is enough if the body is lost
	excerpt := strings.TrimSpace(string(body[:min(len(body), 300)]))

	apiErr := &api.Error{}
	_ = json.Unmarshal(body, apiErr) // a proxy may respond with another format
	apiErr.Message = cmp.Or(apiErr.Message, excerpt, resp.Status)
	apiErr.Code = api.Code(resp.StatusCode)

	return apiErr
}
