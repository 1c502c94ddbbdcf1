package notification

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
)

const (
	callTimeout    = 10 * time.Second
	maxRetryAfter  = 15 * time.Minute // limits the delay that a receiver can request
	maxHeaderBytes = 64 << 10
)

// failure is why a URL was not called successfully. Its message has no part of the URL or of the response, except
// the status code.
type failure struct {
	reason     api.Reason
	message    string
	retryAfter time.Duration // as the receiver has requested
}

// newTransport returns a transport that uses the proxy of the environment. It reaches the cluster's own addresses,
// because a chat server may run there.
func newTransport() http.RoundTripper {
	return egress.NewAdminTransport(&http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		DialContext:            (&net.Dialer{Timeout: egress.DialTimeout}).DialContext,
		DisableKeepAlives:      true,
		MaxResponseHeaderBytes: maxHeaderBytes,
	})
}

// parseURL returns the URL in the values of a secret, which are nil if it does not exist.
func parseURL(secret string, values map[string]string) (*url.URL, *failure) {
	if values == nil {
		// The name may be a value, see api.DescribeMissingSecret.
		return nil, &failure{reason: api.ReasonMissingSecret, message: "the secret with the URL does not exist"}
	}

	u, err := url.Parse(strings.TrimSpace(values[api.SecretURLKey]))

	isHTTP := err == nil && (u.Scheme == "https" || u.Scheme == "http") && u.Hostname() != ""
	if !isHTTP {
		return nil, &failure{
			reason:  api.ReasonInvalidURL,
			message: "secret " + secret + " must have the key " + api.SecretURLKey + " with an https:// or http:// URL",
		}
	}

	return u, nil
}

// call posts JSON to a URL, or gets it if body is nil. It follows no redirect, and reads no body.
func call(ctx context.Context, transport http.RoundTripper, u *url.URL, body []byte) *failure {
	ctx, cancel := context.WithTimeout(egress.AllowHTTP(ctx), callTimeout)
	defer cancel()

	method := http.MethodGet
	if body != nil {
		method = http.MethodPost
	}

	req, err := http.NewRequestWithContext(ctx, method, u.String(), bytes.NewReader(body))
	if err != nil {
		return describeError(err)
	}

	req.Header.Set("User-Agent", "clusterd")

	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}

	if u.User != nil {
		password, _ := u.User.Password()
		req.SetBasicAuth(u.User.Username(), password)
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return describeError(err)
	}
	defer resp.Body.Close()

	if resp.StatusCode/100 == 2 {
		return nil
	}

	message := fmt.Sprintf("the receiver answered with status %d", resp.StatusCode)
	if resp.StatusCode/100 == 3 {
		message += ", and redirects are not followed: use the final URL"
	}

	return &failure{
		reason:     api.ReasonDeliveryFailed,
		message:    message,
		retryAfter: parseRetryAfter(resp.Header.Get("Retry-After"), time.Now()),
	}
}

// describeError returns a failure with a fixed message, because the text of an error may quote the URL.
func describeError(err error) *failure {
	_, isRefused := errors.AsType[*egress.RefusedError](err)
	_, isLookup := errors.AsType[*net.DNSError](err)
	_, isCertificate := errors.AsType[*tls.CertificateVerificationError](err)
	timeout, isNetwork := errors.AsType[net.Error](err)

	message := "the connection to the receiver failed"

	switch {
	case isRefused:
		message = "the URL leads to the leader's loopback, a link-local address or a cloud's metadata service: " +
			"use another address of the receiver"
	case isLookup:
		message = "the leader cannot resolve the host of the URL"
	case isCertificate:
		message = "the leader does not trust the certificate of the receiver"
	case isNetwork && timeout.Timeout():
		message = "the receiver did not answer in time"
	case errors.Is(err, syscall.ECONNREFUSED):
		message = "the receiver refused the connection"
	}

	return &failure{reason: api.ReasonDeliveryFailed, message: message}
}

// parseRetryAfter returns the delay in a header with seconds or a date, from 0 to maxRetryAfter.
func parseRetryAfter(header string, now time.Time) time.Duration {
	var delay time.Duration
	if seconds, err := strconv.ParseUint(header, 10, 32); err == nil {
		delay = time.Duration(seconds) * time.Second
	} else if at, err := http.ParseTime(header); err == nil {
		delay = at.Sub(now)
	}

	return min(max(delay, 0), maxRetryAfter)
}
