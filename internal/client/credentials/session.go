package credentials

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Session is the login of a process that has an ID token. It logs in when a token is first needed, and renews the
// token at half of its remaining time. The token is only in memory. A Session is safe for concurrent use.
type Session struct {
	client  *client.Client
	login   string
	idToken IDTokenSource

	lock     chan struct{} // a mutex for the fields below, for which a caller can stop waiting
	token    *sessionToken // nil before the first login
	renewals sync.WaitGroup
}

// sessionToken is a token that is being renewed.
type sessionToken struct {
	secret    string
	expiresAt atomic.Pointer[time.Time] // by the clock of this machine
	stop      context.CancelFunc        // ends the renewals
}

// minRenewalDelay limits the attempts shortly before a token expires.
const minRenewalDelay = 250 * time.Millisecond

// NewSession returns a session with a login. It closes c in Close.
func NewSession(c *client.Client, login string, idToken IDTokenSource) *Session {
	return &Session{client: c, login: login, idToken: idToken, lock: make(chan struct{}, 1)}
}

// Token is a client.TokenSource. It logs in again if the token has expired or was rejected.
func (s *Session) Token(ctx context.Context, rejected string) (string, error) {
	select {
	case s.lock <- struct{}{}:
		defer func() { <-s.lock }()
	case <-ctx.Done():
		return "", ctx.Err()
	}

	if t := s.token; t != nil && t.secret != rejected && t.timeLeft() > 0 {
		return t.secret, nil
	}

	resp, err := s.exchange(ctx, "")
	if err != nil {
		return "", err
	}

	if s.token != nil {
		s.token.stop()
	}

	// The renewals must outlast the request that has caused the login.
	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))

	t := &sessionToken{secret: resp.Token, stop: stop}
	t.extend(resp)

	s.token = t
	s.renewals.Go(func() { s.keepRenewed(renewing, t) })

	return t.secret, nil
}

func (t *sessionToken) timeLeft() time.Duration { return time.Until(*t.expiresAt.Load()) }

func (t *sessionToken) extend(resp api.LoginResponse) {
	t.expiresAt.Store(new(time.Now().Add(resp.ExpiresIn.D())))
}

// exchange sends the current ID token, for a new token or to renew one.
func (s *Session) exchange(ctx context.Context, renew string) (api.LoginResponse, error) {
	idToken, err := s.idToken(ctx)
	if err != nil {
		return api.LoginResponse{}, err
	}

	return s.client.Login(ctx, api.LoginRequest{Login: s.login, IDToken: idToken, Renew: renew})
}

// keepRenewed extends a token until it ends. It does not wait for requests, because open watches need the token, too.
// It reports no errors: if the token expires, the next request logs in again and gets the reason.
func (s *Session) keepRenewed(ctx context.Context, t *sessionToken) {
	for wait.Sleep(ctx, max(t.timeLeft()/2, minRenewalDelay)) == nil && t.timeLeft() > 0 {
		resp, err := s.renew(ctx, t)

		// The server no longer accepts the token, so no retry can extend it. Other errors may pass.
		if api.Is(err, api.Unauthenticated) {
			return
		}

		if err == nil {
			t.extend(resp)
		}
	}
}

func (s *Session) renew(ctx context.Context, t *sessionToken) (api.LoginResponse, error) {
	// Half of the time is left for the second attempt.
	first, cancel := context.WithTimeout(ctx, t.timeLeft()/2)
	defer cancel()

	if resp, err := s.exchange(first, t.secret); err == nil {
		return resp, nil
	}

	// The provider may be down, and GitLab and HCP Terraform have only one ID token for a job, which may have expired.
	second, cancel := context.WithTimeout(ctx, t.timeLeft())
	defer cancel()

	return s.client.Login(second, api.LoginRequest{Login: s.login, Renew: t.secret})
}

// Close ends the renewals and revokes the token.
func (s *Session) Close(ctx context.Context) {
	s.lock <- struct{}{}
	defer func() { <-s.lock }()

	if s.token != nil {
		s.token.stop()
		s.renewals.Wait()

		_ = s.client.Logout(ctx, s.token.secret) // otherwise it expires
		s.token = nil
	}

	s.client.Close()
}
