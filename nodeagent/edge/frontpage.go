//go:build linux

package edge

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

const (
	maxRedirects = 10
	// pageBodyTimeout limits what is read of a front page, which may be an endless stream.
	pageBodyTimeout = time.Second
	// visitorAddress is reserved for documentation (RFC 5737). Programs may trust a loopback or private address.
	visitorAddress = "192.0.2.1"
)

// CompareFrontPages asks a pod of the revision, and one of another, for the front pages of an app's routes. It takes
// at most api.FrontPageTimeout. The requests skip the limits of the routes, and count nowhere.
func (p *Proxy) CompareFrontPages(ctx context.Context, app api.Ref, revision string) []api.FrontPage {
	ctx, cancel := context.WithTimeoutCause(ctx, api.FrontPageTimeout, errTimeout)
	defer cancel()

	visits := p.table.Load().listVisits(app)
	pages := make([]api.FrontPage, len(visits))

	var running sync.WaitGroup

	for i, v := range visits {
		page := &pages[i]
		page.URL = v.start.Host + v.start.Path

		oldCtx, cancelOld := context.WithCancelCause(ctx)
		defer cancelOld(nil)

		unexposed := api.Deref(v.backend.rollout.Load()).Unexposed
		isOld := func(pod *upstream.Pod) bool {
			return pod.Revision != revision && !slices.Contains(unexposed, pod.Revision)
		}

		if pod := v.backend.pods.Find(isOld); pod != nil {
			running.Go(func() { page.Old = v.load(oldCtx, pod) })
		}

		if pod := v.backend.pods.Find(func(pod *upstream.Pod) bool { return pod.Revision == revision }); pod != nil {
			page.Pod = pod.Name

			running.Go(func() {
				if page.New = v.load(ctx, pod); page.New.IsServed() {
					// The old pod may hang, and this release be its repair.
					time.AfterFunc(p.oldPageDelay, func() { cancelOld(errTimeout) })
				}
			})
		}
	}

	running.Wait()

	return pages
}

// visit is the way of a visitor to the front page of a route.
type visit struct {
	table   *table
	route   *route
	backend *backend
	start   *url.URL
}

// listVisits returns a visit for each route that leads to an app, with the shortest public path that does.
func (t *table) listVisits(app api.Ref) (visits []visit) {
	for _, name := range slices.SortedFunc(maps.Keys(t.routes), func(a, b objectName) int {
		return cmp.Compare(a.name, b.name)
	}) {
		route := t.routes[name]
		spec := route.source.Effective

		if name.namespace != app.Namespace || len(spec.Hosts) == 0 || len(visits) == api.MaxFrontPages {
			continue
		}

		v := visit{table: t, route: route, start: &url.URL{Scheme: "https"}}
		v.start.Host = strings.Replace(spec.Hosts[0], "*", "www", 1)

		if spec.HTTP == api.HTTPOnly {
			v.start.Scheme = "http"
		}

		backends := t.listBackends(route, app)

		// The owner of a host may delegate only /blog to a route that takes all paths.
		rules := route.rules
		if owner := t.findRoute(v.start.Host); owner != nil && spec.DelegatedBy != "" {
			rules = slices.Concat(rules, owner.rules)
		}

		for _, r := range rules {
			if r.Pattern != "" || r.When != nil || (v.backend != nil && len(r.Path) >= len(v.start.Path)) {
				continue
			}

			next := visit{table: t, route: route, start: new(*v.start)}
			next.start.Path = r.Path

			for _, next.backend = range backends {
				if _, rule := next.newRequest(next.start, nil); rule != nil {
					v = next
				}
			}
		}

		if v.backend != nil {
			visits = append(visits, v)
		}
	}

	return visits
}

// listBackends returns the backends of a route that lead to an app.
func (t *table) listBackends(route *route, app api.Ref) (backends []*backend) {
	for _, r := range route.rules {
		for _, s := range r.services {
			if b := t.backends[s.backend]; b.outside == "" && b.appRef() == app && !slices.Contains(backends, b) {
				backends = append(backends, b)
			}
		}
	}

	return backends
}

// load returns what a browser gets from a pod. It follows redirects as long as newRequest accepts them.
func (v visit) load(ctx context.Context, pod *upstream.Pod) (result api.PageResult) {
	began := time.Now()
	defer func() { result.Millis = int(time.Since(began).Milliseconds()) }()

	cookies, _ := cookiejar.New(nil) // never fails
	target := v.start

	for range maxRedirects {
		req, rule := v.newRequest(target, cookies.Cookies(target))
		if rule == nil {
			return result
		}

		resp, size, err := fetchPage(ctx, pod, rule.buildRequest(req), rule.isHTTP2(req))
		if err != nil {
			return api.PageResult{Reason: findReason(classify(ctx, err, nil, v.backend))}
		}

		result.Status, result.Bytes = resp.StatusCode, size
		cookies.SetCookies(target, resp.Cookies())

		if target = findRedirect(target, resp); target == nil {
			return result
		}

		if target.Scheme == "http" && v.route.source.Effective.HTTP == api.HTTPRedirect {
			target.Scheme = "https" // as the edge would redirect
		}

		// A session may follow the semicolon, as in /login;jsessionid=…
		result.Location, _, _ = strings.Cut(target.Host+target.Path, ";")
	}

	return api.PageResult{Reason: api.ReasonRedirectLoop}
}

// newRequest returns the request of a browser as the pod gets it, and its rule. That is nil if it leads elsewhere,
// or if not every visitor may send it.
func (v visit) newRequest(target *url.URL, cookies []*http.Cookie) (*request, *rule) {
	in := &http.Request{
		Method:     http.MethodGet,
		URL:        target,
		Host:       target.Host,
		RemoteAddr: visitorAddress,
		Header: http.Header{
			"Accept":     {"text/html,*/*;q=0.8"},
			"User-Agent": {"Mozilla/5.0 (compatible; clusterd front page check)"},
		},
	}
	if target.Scheme == "https" {
		in.TLS = &tls.ConnectionState{}
	}

	for _, cookie := range cookies {
		in.AddCookie(cookie)
	}

	req := newRequest(in, v.table)
	req.sanitizeHeaders()

	isOwnHost := req.host == v.start.Host || slices.Contains(v.route.source.Effective.Hosts, req.host)
	if !isOwnHost || !hasValidRequestLine(in) {
		return nil, nil
	}

	isOwnService := func(s share) bool { return s.backend == v.backend.backendKey }

	r, failed := v.route.selectRule(req, false)
	if failed != nil || !slices.ContainsFunc(r.services, isOwnService) || !v.route.isPublic(r) {
		return nil, nil
	}

	// The requests of a delegated route must first pass the route that owns the host.
	if v.route.source.Effective.DelegatedBy != "" {
		owner := v.table.findRoute(req.host)
		if owner == nil {
			return nil, nil
		}

		first, failed := owner.selectRule(req, false)
		if failed != nil || first.Delegate != v.route.namespace || !owner.isPublic(first) {
			return nil, nil
		}
	}

	return req, r
}

// isPublic reports whether anybody may send the requests of a rule. Otherwise a GET may have effects that only its
// clients may cause, such as sending invoices, and the app may rely on the header that names the user.
func (r *route) isPublic(rule *rule) bool {
	needsCertificate := r.tls.clients != nil && !r.tls.clients.isOptional

	// The field of a later version may be a restriction.
	return !rule.isRestricted && !needsCertificate && r.source.Meta.Unknown == nil
}

// fetchPage returns a response, and the size of its body instead of the body.
func fetchPage(ctx context.Context, pod *upstream.Pod, out *http.Request, isHTTP2 bool) (*http.Response, int, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	resp, err := pod.Exchange(ctx, out, isHTTP2, nil)
	if err != nil {
		return nil, 0, err
	}
	defer resp.Body.Close()

	if resp.StatusCode < http.StatusOK {
		return nil, 0, errors.New("the pod has switched protocols")
	}

	defer time.AfterFunc(pageBodyTimeout, cancel).Stop()

	size, _ := io.Copy(io.Discard, resp.Body) // the status counts, also if the body has no end

	return resp, int(size), nil
}

// findRedirect returns where a browser goes after the response for a URL, or nil if it stays.
func findRedirect(from *url.URL, resp *http.Response) *url.URL {
	location := resp.Header.Get("Location")
	if resp.StatusCode/100 != 3 || location == "" {
		return nil
	}

	to, err := from.Parse(location)
	if err != nil {
		return nil
	}

	to.Path = cmp.Or(to.Path, "/")

	return to
}
