//go:build linux

package edge

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// Two revisions must look like one site, and yet be compared by a fair sample of requests (decision 111):
//   - A client is pinned to one revision by its address, so that a page finds its assets, and a handshake its session.
//   - Where the new revision shows trouble, the edge picks the revision at random instead. Only those requests can fail
//     a rollout, so no client can aim its errors.
//   - A GET that one revision cannot answer is tried at another.

const (
	// randomAfterFailure is how many requests for a path the new revision must answer after a failure, until clients
	// are pinned again. So a path stays random while more than 5 % of its requests fail, the least that fails a rollout.
	randomAfterFailure = 20
	maxRandom          = 5 * randomAfterFailure
	// maxMisses is how many requests in a row may have no success at the new revision, until the paths that have never
	// had one are random. The session of a client that has changed its revision causes up to three.
	maxMisses = 5
	// firstAnswerTimeout is how long the new revision may take for its first answer, until all requests are random.
	firstAnswerTimeout = 2 * time.Second
)

// mix describes a backend whose pods have several revisions.
type mix struct {
	revisions     []string // of each pod, sorted
	trial         *trial   // nil unless one of them is judged
	ignoresErrors bool
}

// newMix returns the mix of pods that are sorted by revision, or nil if they have only one. previous may be nil.
func newMix(pods []*upstream.Pod, rollout api.EndpointsRollout, previous *mix) *mix {
	if len(pods) == 0 || pods[0].Revision == pods[len(pods)-1].Revision {
		return nil
	}

	m := &mix{ignoresErrors: rollout.IgnoresErrors}
	for _, pod := range pods {
		m.revisions = append(m.revisions, pod.Revision)
	}

	if rollout.IsJudged && slices.Contains(m.revisions, rollout.Revision) {
		if m.trial = api.Deref(previous).trial; m.trial == nil || m.trial.revision != rollout.Revision {
			m.trial = &trial{revision: rollout.Revision}
		}
	}

	return m
}

// pin returns the revision for a request, or "" if chance must decide.
//
// Each client has a fixed place in the sorted pods, which is the same on all edges. While the share of one revision
// grows, a client therefore changes its revision only once. The place differs in the next rollout, so that the same
// visitors are not always the canaries.
func (m *mix) pin(client netip.Addr, in *http.Request) string {
	if m.trial != nil {
		if revision, isDecided := m.trial.decide(client, in); isDecided {
			return revision
		}
	}

	sum := sha256.Sum256(append(client.AsSlice(), m.revisions[0]+m.revisions[len(m.revisions)-1]...))
	place := uint64(binary.BigEndian.Uint32(sum[:]))

	return m.revisions[place*uint64(len(m.revisions))>>32]
}

// pickOther returns the revision of a random pod that does not have the given one.
func (m *mix) pickOther(revision string) string {
	start := rand.N(len(m.revisions))
	for i := range m.revisions {
		if other := m.revisions[(start+i)%len(m.revisions)]; other != revision {
			return other
		}
	}

	return "" // never: a mix has two revisions
}

// trial has the trouble that one edge has seen with a revision that is judged.
type trial struct {
	revision string

	mu          sync.Mutex
	firstClient netip.Addr
	firstAt     time.Time // of its first request
	hasAnswered bool
	misses      int // answers since the last success
	groups      [256]pathGroup
}

// pathGroup has the results of the requests with one method and first segment of the path. So /item/2 is random after
// /item/1 has failed, and a scanner does not break the handshakes of others.
type pathGroup struct {
	random               int // answers without a failure that are due until clients are pinned again
	hasMissed, hasServed bool
}

// decide returns the revision for a request, or "" for a random one, unless the address of the client decides.
func (t *trial) decide(client netip.Addr, in *http.Request) (revision string, isDecided bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.firstAt.IsZero() {
		t.firstClient, t.firstAt = client, time.Now()
	}

	hangs := !t.hasAnswered && time.Since(t.firstAt) > firstAnswerTimeout
	group := t.findGroup(in)
	neverServes := t.misses >= maxMisses && group.hasMissed && !group.hasServed

	if hangs || neverServes || group.random > 0 {
		return "", true
	}

	// If the few clients of a small site all stayed with the old pods, the new ones would never be tried.
	return t.revision, client == t.firstClient
}

// record notes how a request to the revision has ended.
func (t *trial) record(in *http.Request, o outcome) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.hasAnswered = true
	group := t.findGroup(in)

	switch o {
	case served:
		t.misses = 0
		group.hasServed = true
		group.random = max(group.random-1, 0)
	case missed:
		t.misses++
		group.hasMissed = true
		group.random = max(group.random-1, 0)
	default:
		group.random = min(group.random+randomAfterFailure, maxRandom)
	}
}

func (t *trial) findGroup(in *http.Request) *pathGroup {
	segment, _, _ := strings.Cut(strings.TrimPrefix(in.URL.Path, "/"), "/")
	return &t.groups[crc32.ChecksumIEEE([]byte(in.Method+segment))%uint32(len(t.groups))]
}

// tryOtherRevision returns the answer of another revision if that is better than resp and err, the result so far.
// It never repeats a 401 or 403, because the release may close a hole.
func (s *sender) tryOtherRevision(
	ctx context.Context, out *http.Request, w upstream.Informer, resp *http.Response, err error,
) (*http.Response, error) {
	m, first := s.mix, s.sent
	if m == nil || first.pod == nil || out.Body != nil || !isVisit(out) || ctx.Err() != nil {
		return resp, err
	}

	hasFailed := err != nil || isServerError(resp.StatusCode) || isRedirectLoop(s.req, resp)
	isAbsent := err == nil && lacksResource(out, resp)

	if !isAbsent && (!hasFailed || m.ignoresErrors) {
		return resp, err
	}

	// The first pod does not count as failed here, or the pool would also avoid all others on its node.
	if s.pick(upstream.Preference{Revision: m.pickOther(first.pod.Revision)}, nil) != nil {
		s.sent = first
		return resp, err
	}

	if s.sent.pod.Revision == first.pod.Revision { // no pod of the other one can take it
		s.sent.pod.Skip()
		s.sent = first

		return resp, err
	}

	s.sent.retries++

	other, otherErr := s.tryPod(ctx, out, w)
	if otherErr == nil && !isServerError(other.StatusCode) && !lacksResource(out, other) {
		if err == nil {
			resp.Body.Close()
		}

		// The asset of another revision is no reason to take a sticky client away from its session.
		s.sent.keepsCookie = isAbsent && s.stickyID != ""

		return other, nil
	}

	if otherErr == nil {
		other.Body.Close()
	}

	s.sent.pod = first.pod
	s.retain(nil)

	return resp, err
}

func isVisit(r *http.Request) bool { return r.Method == http.MethodGet || r.Method == http.MethodHead }

// lacksResource reports whether a pod may not have what a request asks for. The server of a single-page app answers
// every unknown path with its HTML, also that of a script, and Socket.IO answers an unknown session with 400.
func lacksResource(r *http.Request, resp *http.Response) bool {
	isHTML := resp.StatusCode == http.StatusOK && strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html")
	return resp.StatusCode == http.StatusNotFound || resp.StatusCode == http.StatusBadRequest || (isHTML && isAsset(r))
}

// isAsset reports whether a request asks for a kind of file that bundlers name by its hash.
func isAsset(r *http.Request) bool {
	switch path.Ext(r.URL.Path) {
	case ".js", ".mjs", ".css", ".map", ".wasm", ".woff", ".woff2", ".ttf", ".otf",
		".svg", ".png", ".jpg", ".jpeg", ".gif", ".ico", ".webp", ".avif":
		return true
	}

	return false
}
