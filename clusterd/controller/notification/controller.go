// Package notification posts the problems of the cluster to webhooks, and calls their heartbeats.
//
// It serves teams without Prometheus and Alertmanager, so it has no rules, templates or silences. The problems are
// those of the API server, as in the console and the CLI. The receiver may be inside the cluster, unlike a team's
// registry, because only admins declare notifications.
//
// Invariants:
//   - The status is written after each delivery. So a new leader loses no message, and repeats at most one.
//   - No URL or text of a workload gets into a status, an event, a log or a message.
//   - A message that the receiver refuses does not hold back later ones.
//   - A passive cluster calls nothing.
package notification

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

const (
	// checkInterval is the time between two looks at the problems. Changes of pods do not cause one.
	checkInterval     = 10 * time.Second
	heartbeatInterval = time.Minute
	maxBackoff        = 5 * time.Minute
	// showRefusalFor is how long a refused message stays in the status, unless the receiver accepts a later one.
	showRefusalFor = time.Hour
	// workers is the number of receivers that must hang at once to delay another one.
	workers = 32
)

// Secrets reads the values of secrets. Its reads are linearizable, so a leader without a quorum calls nothing.
type Secrets interface {
	// ReadSecret returns nil if the secret does not exist.
	ReadSecret(ctx context.Context, namespace, name string) (map[string]string, error)
}

// Problems finds the current problems of the cluster.
type Problems interface {
	// ListProblems returns a shared result, which callers must not change.
	ListProblems(ctx context.Context) (explain.Report, error)
}

type controller struct {
	cluster   string
	problems  Problems
	secrets   Secrets
	transport http.RoundTripper

	mu      sync.Mutex
	senders map[string]*sender // by name
}

// sender is what the leader remembers of one notification. Only the worker of that notification uses it.
type sender struct {
	uid        string
	generation int64
	// status is ahead of the store while writes fail, so that those do not repeat messages.
	status api.NotificationStatus

	checkAt     time.Time
	heartbeatAt time.Time

	triedVersion string // version of the secret to which retryAt applies
	retryAt      time.Time
	backoff      wait.Backoff
}

// NewLoop returns the controller of notifications. cluster is the name in its messages. If transport is nil, it uses
// the network.
func NewLoop(cluster string, problems Problems, secrets Secrets, transport http.RoundTripper) reconcile.Loop {
	if transport == nil {
		transport = newTransport()
	}

	c := &controller{
		cluster:   cluster,
		problems:  problems,
		secrets:   secrets,
		transport: transport,
		senders:   map[string]*sender{},
	}

	return reconcile.Loop{
		Name:          "notification",
		Watch:         []reconcile.Source{reconcile.Each(api.Notifications)},
		Reconcile:     c.reconcile,
		IgnoresStatus: true,
		Workers:       workers,
	}
}

// getSender returns the sender of a notification. If n is nil, it forgets the sender, and returns nil.
func (c *controller) getSender(name string, n *api.Notification) *sender {
	c.mu.Lock()
	defer c.mu.Unlock()

	if n == nil {
		delete(c.senders, name)
		return nil
	}

	s := c.senders[name]
	if s == nil || s.uid != n.Meta.UID {
		s = &sender{uid: n.Meta.UID, status: n.Status, backoff: wait.Backoff{Min: checkInterval, Max: maxBackoff}}
		c.senders[name] = s
	}

	return s
}

func (c *controller) reconcile(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	n := reconcile.Get(r.Snapshot, api.Notifications, "", r.Ref.Name)

	s := c.getSender(r.Ref.Name, n)
	if s == nil {
		return 0, nil
	}

	// A passive cluster is a restored copy that is not activated yet. It must not alert the team, or call the heartbeat
	// of the original cluster (decision 24).
	if r.Snapshot.IsPassive() {
		return checkInterval, nil
	}

	// A changed spec is tried at once, so that its author soon sees whether the URLs work.
	if s.generation != n.Meta.Generation {
		s.generation = n.Meta.Generation
		s.checkAt = time.Time{}
		s.heartbeatAt = time.Time{}
	}

	if !time.Now().Before(s.checkAt) {
		s.checkAt = time.Now().Add(checkInterval)

		if err := c.sendProblems(ctx, r, n, s); err != nil {
			return 0, err
		}

		if err := c.sendHeartbeat(ctx, n, s); err != nil {
			return 0, err
		}
	}

	if err := writeStatus(ctx, r, n, s.status); err != nil {
		return 0, err
	}

	// A slow receiver may have used up the interval, and a delay of 0 would mean no further check.
	return max(time.Until(s.checkAt), time.Millisecond), nil
}

// sendProblems updates the alerts in s.status, and posts those that are due. An alert is a problem that the status
// tracks, and a notice is its entry in a message. There are five outcomes:
//   - The secret has no usable URL: URLFailure says why, and nothing is posted.
//   - Nothing is due, or the backoff still runs: URLFailure stays as it is.
//   - The post fails: URLFailure says why, and the backoff grows.
//   - The post succeeds: URLFailure is cleared. Only now do the notices count as delivered.
//   - The receiver accepts only a summary: URLFailure says why, and the notices count as delivered, too.
//
// None of them is an error. The caller stores s.status.
func (c *controller) sendProblems(ctx context.Context, r *reconcile.Request, n *api.Notification, s *sender) error {
	target, badURL, err := c.readURL(ctx, n.Spec.URL)
	if err != nil {
		return err
	}

	// The URL is from the store, but its version is from the snapshot, which may not have a new secret yet. A delivery
	// must be recorded with the version, so it then waits for the next check.
	version := readVersion(r.Snapshot, n.Spec.URL)
	if badURL == nil && version == "" {
		return nil
	}

	// A corrected URL does not wait for the backoff of the wrong one.
	if version != s.triedVersion {
		s.triedVersion = version
		s.retryAt = time.Time{}
		s.backoff.Reset()
	}

	alerts := s.status.Alerts

	// A changed secret may name another webhook, which has not got the alerts that are still open.
	isNewTarget := badURL == nil && version != s.status.SentTo
	if isNewTarget {
		alerts = repeatOpen(alerts)
	}

	report, err := c.problems.ListProblems(ctx)
	if err != nil {
		return fmt.Errorf("find the problems: %w", err)
	}

	// The plan has two versions of the alerts: p.pending applies until the notices are delivered, then p.delivered.
	p := computePlan(readState(r, alerts).limitTo(n.Spec, report), api.Now())
	r.LogPlan(p)
	s.status.Alerts = p.pending

	if badURL != nil {
		s.status.URLFailure = toStatus("url", badURL, s.status.URLFailure)
		return ctx.Err()
	}

	// A receiver that has accepted a summary works, so a test would say nothing about its refusal.
	isRefusal := api.Deref(s.status.URLFailure).Reason == api.ReasonMessageRefused
	if isRefusal && time.Since(s.status.SentAt) >= showRefusalFor {
		s.status.URLFailure = nil
	}

	// A new webhook gets a test message. So does a failed one without notices: nothing else shows that it works again.
	isTest := isNewTarget || (len(p.notices) == 0 && s.status.URLFailure != nil && !isRefusal)
	if hasMessage := isTest || len(p.notices) > 0; !hasMessage || time.Now().Before(s.retryAt) {
		return nil
	}

	var failingFor time.Duration
	if s.status.URLFailure != nil && !isRefusal {
		failingFor = time.Since(s.status.URLFailure.Since)
	}

	m := message{cluster: c.cluster, notification: n.Meta.Name, notices: p.notices, isTest: isTest}

	failed, err := deliver(ctx, c.transport, target, m, failingFor)
	if err != nil {
		return err
	}

	s.status.URLFailure = toStatus("url", failed, s.status.URLFailure)

	if failed != nil && failed.reason != api.ReasonMessageRefused {
		s.retryAt = time.Now().Add(max(s.backoff.Next(), failed.retryAfter))
	} else {
		s.backoff.Reset()
		s.status.Alerts = p.delivered
		s.status.SentAt = api.Now()
		s.status.SentTo = version
	}

	// A call that was cancelled is not the webhook's fault. The error keeps its failure out of the stored status.
	return ctx.Err()
}

// sendHeartbeat calls the heartbeat if it is due. The next call is its only retry.
func (c *controller) sendHeartbeat(ctx context.Context, n *api.Notification, s *sender) error {
	if n.Spec.Heartbeat == nil {
		s.status.HeartbeatFailure = nil
		return nil
	}

	// Checks are never exactly on time, so the nearest one makes the call.
	if time.Until(s.heartbeatAt) > checkInterval/2 {
		return nil
	}

	target, failed, err := c.readURL(ctx, *n.Spec.Heartbeat)
	if err != nil {
		return err
	}

	startedAt := time.Now()

	if failed == nil {
		failed = ping(ctx, c.transport, target, n.Spec.Heartbeat.Secret)
	}

	s.heartbeatAt = startedAt.Add(max(heartbeatInterval, api.Deref(failed).retryAfter))
	s.status.HeartbeatFailure = toStatus("heartbeat", failed, s.status.HeartbeatFailure)

	return ctx.Err()
}

// readURL returns a URL, or why its secret has none. An error means that the store did not answer.
func (c *controller) readURL(ctx context.Context, from api.SecretURL) (*url.URL, *failure, error) {
	ref := from.Secret.Resolve("")

	values, err := c.secrets.ReadSecret(ctx, ref.Namespace, ref.Name)
	if err != nil {
		return nil, nil, fmt.Errorf("read %s: %w", ref, err)
	}

	target, failed := parseURL(from.Secret.String(), values)

	return target, failed, nil
}

// readVersion returns a text that changes with a secret and reveals nothing about it, or "" if it does not exist.
func readVersion(snap *reconcile.Snapshot, of api.SecretURL) string {
	secret := snap.Find(of.Secret.Resolve(""))
	if secret == nil {
		return ""
	}

	return fmt.Sprint(secret.GetMeta().UID, "/", secret.GetMeta().Generation)
}

func readState(r *reconcile.Request, alerts []api.Alert) state {
	gone := map[api.Ref]bool{}

	for _, alert := range alerts {
		o := r.Snapshot.Find(alert.Problem.Object)
		gone[alert.Problem.Object] = o == nil || o.GetMeta().IsDeleting()
	}

	return state{self: r.Ref, alerts: alerts, gone: gone}
}

// toStatus returns the failure of the URL in a field of the spec. Both failed and previous may be nil.
func toStatus(field string, failed *failure, previous *api.DeliveryFailure) *api.DeliveryFailure {
	if failed == nil {
		return nil
	}

	since := api.Now()
	if previous != nil {
		since = previous.Since
	}

	return &api.DeliveryFailure{Reason: failed.reason, Message: field + ": " + failed.message, Since: since}
}

func writeStatus(ctx context.Context, r *reconcile.Request, n *api.Notification, status api.NotificationStatus) error {
	// Unlike the values, their JSON does not depend on how times were decoded. Encoding a status cannot fail.
	stored, _ := json.Marshal(n.Status)
	next, _ := json.Marshal(status)

	if bytes.Equal(stored, next) {
		return nil
	}

	updated := *n
	updated.Status = status

	if err := batch.Apply(ctx, r, []batch.Write{batch.PutStatus(api.Notifications, &updated)}); err != nil {
		return fmt.Errorf("write the status of %s: %w", r.Ref, err)
	}

	batch.RecordEvents(ctx, r, r.Ref, describeChange(n.Status.URLFailure, status.URLFailure))
	batch.RecordEvents(ctx, r, r.Ref, describeChange(n.Status.HeartbeatFailure, status.HeartbeatFailure))

	return nil
}
