//go:build linux

package upstream

import (
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// silence tracks whether a pod answers at all. The results of requests cannot show that: a pod that refuses connections
// is ejected from load balancing and gets few requests, and requests to a pod that hangs have no result yet.
type silence struct {
	askedAt     atomic.Pointer[time.Time] // first request
	hasAnswered atomic.Bool
	refusedAt   atomic.Pointer[time.Time] // since when connections are refused; nil if they are not
	isProbing   atomic.Bool

	// warmUp is nil unless all answers of the pod were 503, as while a program migrates its data.
	warmUp atomic.Pointer[warmUp]
}

// warmUp has the times of the first and the last 503.
type warmUp struct{ first, last time.Time }

// warmUpMemory is how long a 503 shows that a pod still warms up. Without a request, nothing would show the end.
const warmUpMemory = 10 * time.Second

func (s *silence) recordRequest() {
	if s.askedAt.Load() == nil {
		s.askedAt.Store(new(time.Now()))
	}
}

// recordResult notes how a request has ended. For a healthy pod it writes nothing, so that concurrent requests do not
// contend for these fields.
func (s *silence) recordResult(resp *http.Response, err error) {
	if err != nil {
		if errors.Is(err, syscall.ECONNREFUSED) {
			s.refusedAt.CompareAndSwap(nil, new(time.Now()))
		}

		return
	}

	// warmUp is set before hasAnswered and read after it, so that concurrent answers never find neither.
	isFirst := !s.hasAnswered.Load()
	previous := s.warmUp.Load()

	switch now := time.Now; {
	case resp.StatusCode != http.StatusServiceUnavailable && previous != nil:
		s.warmUp.Store(nil)
	case resp.StatusCode != http.StatusServiceUnavailable:
	case previous != nil:
		s.warmUp.CompareAndSwap(previous, &warmUp{previous.first, now()})
	case isFirst:
		s.warmUp.Store(&warmUp{now(), now()})
	}

	if isFirst || s.refusedAt.Load() != nil {
		s.hasAnswered.Store(true)
		s.refusedAt.Store(nil)
	}
}

// IsWarmingUp reports whether the pod has answered 503, and never anything else.
func (p *Pod) IsWarmingUp() bool { return p.silence.warmUp.Load() != nil }

// CheckSilence returns for how long the pod has not answered. If it refuses connections, it also tries one in the
// background. So a pod that was only slow to start needs no visitor to show that, and gets requests again at once.
func (p *Pod) CheckSilence() (s api.Silence) {
	// Rounded up, because 0 means that the pod is not silent.
	secondsSince := func(t *time.Time) int { return int(time.Since(*t)/time.Second) + 1 }

	if at := p.silence.refusedAt.Load(); at != nil {
		s.RefusingSeconds = secondsSince(at)

		if p.silence.isProbing.CompareAndSwap(false, true) {
			go p.probePort()
		}
	}

	if w := p.silence.warmUp.Load(); w != nil && time.Since(w.last) < warmUpMemory {
		s.WarmingSeconds = int(w.last.Sub(w.first)/time.Second) + 1
	}

	// A pod counts as hanging only if requests wait for it, and it has never answered one.
	open := int(p.pending.Load())
	if at := p.silence.askedAt.Load(); at != nil && open > 0 && !p.silence.hasAnswered.Load() {
		s.HangingSeconds = secondsSince(at)
		s.Hanging = open
	}

	return s
}

func (p *Pod) probePort() {
	defer p.silence.isProbing.Store(false)

	c, err := net.DialTimeout("tcp", p.Address.String(), time.Second)
	if err == nil {
		_ = c.Close() // nothing was written
		p.ejectedAt.Store(nil)
	}

	// Only another refusal keeps the mark. After a timeout the node may be dead, which says nothing about the program.
	if !errors.Is(err, syscall.ECONNREFUSED) {
		p.silence.refusedAt.Store(nil)
	}
}
