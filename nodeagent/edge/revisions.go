//go:build linux

package edge

import (
	"crypto/sha256"
	"encoding/binary"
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

// While the pods of a service have several revisions, each visitor stays with one of them, so that a page finds its
// assets and a handshake its session. Only the requests of a proxy are spread over all pods: a canary would get all of
// its visitors, or none (decision 111).

const (
	// An address is taken for a proxy if it has sent proxyRequests of the last recentRequests, within recentTime.
	// Without that time, every visitor of a quiet site would become a proxy while a canary waits.
	proxyRequests  = 20
	recentRequests = 200
	recentTime     = 30 * time.Second
	// assetsPerRequest is how many assets count as one request, so that one page does not make its visitor a proxy.
	assetsPerRequest = 10
)

// split divides the visitors of a backend between the revisions of its pods.
type split struct {
	revisions []string // of each pod, sorted
	rollout   api.EndpointsRollout
	recent    *recentVisitors
}

// newSplit returns the split of pods that are sorted by revision, or nil if they have only one. previous may be nil.
func newSplit(pods []*upstream.Pod, rollout api.EndpointsRollout, previous *split) *split {
	if len(pods) == 0 || pods[0].Revision == pods[len(pods)-1].Revision {
		return nil
	}

	s := &split{rollout: rollout, recent: api.Deref(previous).recent}
	if s.recent == nil {
		s.recent = &recentVisitors{}
	}

	for _, pod := range pods {
		s.revisions = append(s.revisions, pod.Revision)
	}

	return s
}

// assign returns the revision for a request without a sticky cookie. isSpread means that chance has decided.
//
// Each visitor has a fixed place in the sorted pods, which is the same on all edges. While the share of one revision
// grows, a visitor therefore changes its revision only once. The place differs in the next rollout, so that the same
// visitors are not always the canaries.
func (s *split) assign(visitor netip.Addr, in *http.Request) (revision string, isSpread bool) {
	sum := sha256.Sum256(append(visitor.AsSlice(), s.revisions[0]+s.revisions[len(s.revisions)-1]...))
	place := binary.BigEndian.Uint32(sum[:])

	// The handshake of Socket.IO takes several requests, which must all reach the pod with its session.
	isSocketIO := strings.Contains(in.URL.RawQuery, "EIO=")

	if !isSocketIO && s.recent.record(place, in) >= proxyRequests {
		return s.revisions[rand.N(len(s.revisions))], true
	}

	return s.revisions[uint64(place)*uint64(len(s.revisions))>>32], false
}

// findFallback returns the revision that takes over what the given one fails, or "". The stable revision has none: a
// canary would answer visitors who are not its own, and its mistakes would reach everybody.
func (s *split) findFallback(revision string) string {
	if _, hasPods := slices.BinarySearch(s.revisions, s.rollout.Stable); !hasPods || revision == s.rollout.Stable {
		return ""
	}

	return s.rollout.Stable
}

// pickOther returns the revision of a random pod that does not have the given one.
func (s *split) pickOther(revision string) string {
	others := slices.DeleteFunc(slices.Clone(s.revisions), func(r string) bool { return r == revision })
	return others[rand.N(len(others))] // a split has two revisions
}

// findRetry returns the other revision that may repeat an attempt of the given one, or "". s may be nil.
func (s *split) findRetry(revision string, in *http.Request, resp *http.Response, err error) string {
	switch {
	case s == nil:
		return ""
	case err != nil:
		return s.findFallback(revision)
	case !isVisit(in):
		return ""
	case isServerError(resp.StatusCode) && !s.rollout.IgnoresErrors:
		return s.findFallback(revision)
	case lacksAsset(in, resp):
		return s.pickOther(revision)
	}

	return ""
}

// recentVisitors has a hash of the visitor, and the time, for each of the last requests.
type recentVisitors struct {
	mu     sync.Mutex
	hashes [recentRequests]uint32
	times  [recentRequests]time.Time
	next   int
}

// record adds a request, and returns how many of the recent ones are of its visitor.
func (r *recentVisitors) record(visitor uint32, in *http.Request) (requests int) {
	isCounted, now := !isAsset(in) || rand.N(assetsPerRequest) == 0, time.Now()

	r.mu.Lock()
	defer r.mu.Unlock()

	if isCounted {
		r.hashes[r.next], r.times[r.next] = visitor, now
		r.next = (r.next + 1) % len(r.hashes)
	}

	for i, hash := range &r.hashes {
		if hash == visitor && now.Sub(r.times[i]) < recentTime {
			requests++
		}
	}

	return requests
}

func isVisit(r *http.Request) bool { return r.Method == http.MethodGet || r.Method == http.MethodHead }

// isAsset reports whether a request asks for a script, style, font or image of a page.
func isAsset(r *http.Request) bool {
	// The name of a page may look like a file, as in /wiki/Node.js. Browsers send Sec-Fetch-* only with HTTPS.
	isPage := r.Header.Get("Sec-Fetch-Mode") == "navigate" || strings.HasPrefix(r.Header.Get("Accept"), "text/html")
	if isPage || !isVisit(r) {
		return false
	}

	switch r.Header.Get("Sec-Fetch-Dest") {
	case "script", "style", "font", "image":
		return true
	}

	switch strings.ToLower(path.Ext(r.URL.Path)) {
	case ".js", ".mjs", ".wasm", ".css", ".woff", ".woff2", ".ttf", ".otf",
		".svg", ".png", ".jpg", ".jpeg", ".gif", ".ico", ".webp", ".avif":
		return true
	}

	return false
}

// lacksAsset reports whether a request asks for an asset that its pod does not have. The server of a single-page app
// answers every unknown path with its HTML, also that of a script.
func lacksAsset(r *http.Request, resp *http.Response) bool {
	return isAsset(r) && (resp.StatusCode == http.StatusNotFound || (isSuccess(resp) && hasType(resp, "html")))
}

// isBetterAnswer reports whether the answer of another revision may replace the first one, which is nil if the first
// attempt got none.
func isBetterAnswer(r *http.Request, first, other *http.Response) bool {
	if first != nil && lacksAsset(r, first) {
		// This may be a canary's answer to a visitor of the old version, so it must not be a page or a document.
		return isSuccess(other) && !hasType(other, "html", "json", "pdf")
	}

	// Caches would keep the 404 for a page or an asset that only the new revision has.
	return !isServerError(other.StatusCode) && other.StatusCode != http.StatusNotFound && !lacksAsset(r, other)
}

func isSuccess(resp *http.Response) bool {
	return resp.StatusCode/100 == 2 || resp.StatusCode == http.StatusNotModified
}

// hasType reports whether the media type of a response contains one of the names, as application/ld+json does json.
func hasType(resp *http.Response, names ...string) bool {
	mediaType, _, _ := strings.Cut(strings.ToLower(resp.Header.Get("Content-Type")), ";")
	return slices.ContainsFunc(names, func(name string) bool { return strings.Contains(mediaType, name) })
}
