package notification

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/retryafter"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/sensitive"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

const (
	callTimeout    = 10 * time.Second
	maxRetryAfter  = time.Hour // limits the delay that a receiver can request
	maxHeaderBytes = 64 << 10
	maxAnswerBytes = 4 << 10 // of the body of a response
)

// request is a POST, or a GET if it has no body.
type request struct {
	url         *url.URL
	contentType string
	body        []byte
}

// failure is why a URL was not called successfully. Its message has no part of the URL.
type failure struct {
	reason     api.Reason
	message    string
	status     int           // of the response, or 0 without one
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

	text, err := textfile.DecodeValue(values[api.SecretURLKey])
	if err != nil {
		return nil, &failure{reason: api.ReasonInvalidURL, message: "the URL in secret " + secret + ": " + err.Error()}
	}

	u, err := url.Parse(text)

	isHTTP := err == nil && (u.Scheme == "https" || u.Scheme == "http") && u.Hostname() != ""
	if !isHTTP {
		return nil, &failure{
			reason:  api.ReasonInvalidURL,
			message: "secret " + secret + " must have the key " + api.SecretURLKey + " with an https:// or http:// URL",
		}
	}

	return u, nil
}

// call sends a request, and follows no redirect. It returns the start of the answer, or a failure.
func call(ctx context.Context, transport http.RoundTripper, r request) (answer string, failed *failure) {
	ctx, cancel := context.WithTimeout(egress.AllowHTTP(ctx), callTimeout)
	defer cancel()

	method := http.MethodGet
	if r.body != nil {
		method = http.MethodPost
	}

	req, err := http.NewRequestWithContext(ctx, method, r.url.String(), bytes.NewReader(r.body))
	if err != nil {
		return "", describeError(err)
	}

	req.Header.Set("User-Agent", "clusterd")

	if r.body != nil {
		req.Header.Set("Content-Type", r.contentType)
	}

	if user := r.url.User; user != nil {
		password, _ := user.Password()
		req.SetBasicAuth(user.Username(), password)
	}

	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", describeError(err)
	}
	defer resp.Body.Close()

	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxAnswerBytes)) // the status counts, even if the body breaks off

	answer = flatten(string(body))
	if resp.StatusCode/100 == 2 {
		return answer, nil
	}

	message := fmt.Sprintf("the receiver answered with status %d", resp.StatusCode)

	switch {
	case resp.StatusCode/100 == 3:
		message += ", and redirects are not followed: use the final URL"
	case answer != "" && !strings.HasPrefix(answer, "<"): // the start of an HTML page has no reason
		message += ": " + quoteAnswer(answer, r.url.String()+" "+req.Header.Get("Authorization"))
	}

	return "", &failure{
		reason:     api.ReasonDeliveryFailed,
		message:    message,
		status:     resp.StatusCode,
		retryAfter: retryafter.Parse(resp.Header.Get("Retry-After"), time.Now(), maxRetryAfter),
	}
}

// deliver posts a message. If the receiver refuses it but accepts a summary, the failure has ReasonMessageRefused.
// Without the summary, every later notice would join the refused ones, and be refused with them. failingFor is how
// long earlier calls have failed.
func deliver(
	ctx context.Context, transport http.RoundTripper, u *url.URL, m message, failingFor time.Duration,
) (*failure, error) {
	whole, err := newRequest(*u, m)
	if err != nil {
		return nil, err
	}

	_, refusal := call(ctx, transport, whole)
	if refusal == nil || len(m.notices) == 0 || !refusal.mayBeAboutContent(failingFor) {
		return refusal, nil
	}

	m.isSummary = true

	summary, err := newRequest(*u, m)
	if err != nil {
		return nil, err
	}

	if _, failed := call(ctx, transport, summary); failed != nil {
		return failed, nil
	}

	return &failure{
		reason:  api.ReasonMessageRefused,
		message: "a message was replaced by the number of its problems, because " + refusal.message,
	}, nil
}

// ping calls the URL of a heartbeat, which is in a secret.
func ping(ctx context.Context, transport http.RoundTripper, u *url.URL, secret api.SecretRef) *failure {
	answer, failed := call(ctx, transport, request{url: u})

	// Healthchecks.io has answered pings that it drops with status 200: https://github.com/bdd/runitor/issues/66
	var advice string

	switch answer {
	case "OK (not found)":
		advice = "enter the URL of an existing check with clusterd secret set " +
			secret.Name + " " + api.SecretURLKey + " -n " + secret.Namespace
	case "OK (rate limited)":
		advice = "give this cluster a check that nothing else calls"
	default:
		return failed
	}

	return &failure{
		reason:  api.ReasonDeliveryFailed,
		message: "the receiver ignored the call, and answered " + sensitive.Mark(answer) + ": " + advice,
	}
}

// mayBeAboutContent reports whether a shorter message may succeed. lasted is how long the calls have failed.
func (f *failure) mayBeAboutContent(lasted time.Duration) bool {
	if f.status < http.StatusBadRequest || f.status == http.StatusTooManyRequests || f.retryAfter > 0 {
		return false
	}

	switch f.status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return true
	}

	// A firewall answers a text that it dislikes with 403, and a script that crashes on it with 500. But most such
	// failures are outages, after which the whole message should arrive.
	return lasted >= maxBackoff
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
