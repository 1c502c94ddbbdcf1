package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// version is a written version of a config or secret.
type version struct {
	object    string // name for messages: config shop/web
	content   string // how apps refer to it: config/web
	hash      string
	writtenAt time.Time
}

// followApps waits for the rollouts of a written config or secret, one app after the other. It returns
// the first failure, or else a warning. Apps that name a version have no such rollout.
func followApps[O api.Any](ctx context.Context, r *kindResource[O], written O) *failure {
	const process = "the rollouts of its apps"

	meta := written.GetMeta()
	v := version{
		object:    r.formatObject(meta),
		content:   strings.ToLower(r.kind.Name) + "/" + meta.Name,
		hash:      api.VersionOf(written),
		writtenAt: meta.WrittenAt,
	}
	apps := &appResource{kind: api.Apps, cluster: r.cluster, objects: client.Of(r.cluster.client, api.Apps)}

	users, _, err := apps.objects.List(ctx, meta.Namespace, nil)
	if err != nil {
		return newWatchFailure(capitalize(v.object), process, err)
	}

	users = slices.DeleteFunc(users, func(a *api.App) bool { return !v.isUsedBy(a) })
	if len(users) == 0 {
		return nil
	}

	stored, isCurrent, err := client.AwaitVersion(ctx, r.objects, written, r.newBackoff(ctx, written))
	if err != nil {
		return newWatchFailure(capitalize(v.object), process, err)
	}

	versionCtx, done := client.WhileCurrent(ctx, r.objects, written, r.newBackoff(ctx, written))
	defer done()

	var pending, superseded, unserved *failure
	for _, app := range users {
		if at := v.findUnusableKey(app, stored); isCurrent && at != "" {
			pending = v.newRemovedKeyNotice(app, at)
			continue
		}

		f := v.followApp(versionCtx, apps, app)
		switch {
		case f == nil:
			if unserved == nil { // one timeout is enough
				unserved = awaitServed(ctx, apps, app)
			}
		case f.awaitsPromotion:
			pending = f // a user has to promote it; continue with the other apps
		case f.superseded:
			superseded = explainSuperseded(ctx, r, app, meta) // the failure of another app comes first
		default:
			if f.reverted {
				now, err := r.objects.Get(ctx, meta.Namespace, meta.Name)
				f.reverted = err == nil && api.VersionOf(now) != v.hash
			}

			return f
		}
	}

	return cmp.Or(superseded, pending, unserved)
}

// newRemovedKeyNotice returns the notice that the attribute at of an app refers to a key that the version
// lacks. It is only a warning, because the same apply may change the app next.
func (v version) newRemovedKeyNotice(app *api.App, at string) *failure {
	return &failure{
		pending: true,
		summary: fmt.Sprintf("%s: app %s needs a key that was removed", capitalize(v.object), formatID(&app.Meta)),
		detail: "The pods of the app use the previous version until the app is changed. " +
			"If this apply does not change it, add the key again, or correct " + at + " of the app.",
	}
}

// explainSuperseded returns who wrote the newer version.
func explainSuperseded[O api.Any](ctx context.Context, r *kindResource[O], app *api.App, m *api.Meta) *failure {
	f := &failure{
		superseded: true,
		summary:    capitalize(r.formatObject(m)) + ": superseded by a newer version",
		detail:     "It was deleted before app " + formatID(&app.Meta) + " rolled this version out.",
	}

	if now, err := r.objects.Get(ctx, m.Namespace, m.Name); err == nil {
		f.detail = fmt.Sprintf("%s wrote another version at %s, before app %s had rolled this one out. "+
			"The app uses the newer one. Plan again to see the current state.",
			now.GetMeta().WrittenBy, formatTime(now.GetMeta().WrittenAt), formatID(&app.Meta))
	}

	return f
}

// isUsedBy reports whether an app follows the current version of the config or secret.
func (v version) isUsedBy(a *api.App) bool { return len(a.Effective.FollowedUses(v.content)) > 0 }

// findUnusableKey returns the attribute by which an app refers to a key that the version does
// not have, or that has binary data instead of text. It returns "" if there is none.
func (v version) findUnusableKey(a *api.App, stored api.ContentCandidate) string {
	for _, u := range a.Effective.FollowedUses(v.content) {
		if !stored.Satisfies(u) {
			return u.At
		}
	}

	return ""
}

// followApp waits until one app has rolled out the version. It returns a superseded failure if
// ctx ended with client.ErrSuperseded before that.
func (v version) followApp(ctx context.Context, apps *appResource, app *api.App) *failure {
	last, f := awaitEnd(ctx, apps, app, process[*api.App]{
		name:     "the rollout of " + v.object,
		progress: formatProgress,
		hasEnded: func(now *api.App) bool {
			ended, _ := v.findOutcome(now)
			return ended || !v.isUsedBy(now)
		},
		advice: "To wait longer, increase timeouts.",
	})
	if f != nil && errors.Is(context.Cause(ctx), client.ErrSuperseded) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
		defer cancel()

		now, err := apps.objects.Get(ctx, app.Meta.Namespace, app.Meta.Name)
		if err != nil {
			return &failure{superseded: true}
		}

		if ended, _ := v.findOutcome(now); !ended {
			return &failure{superseded: true}
		}

		last = now
		f = nil
	}

	switch {
	case f != nil && f.deleted, !v.isUsedBy(last):
		return nil
	case f != nil:
		return f
	}

	_, rollout := v.findOutcome(last)
	switch {
	case rollout.Phase == api.RolloutComplete:
		return nil
	case isAwaitingPromotion(rollout):
		return newPromotionNotice(last)
	}

	f = explainRollout(last, rollout)
	f.summary = capitalize(v.object) + ": the change broke app " + formatID(&app.Meta)
	if f.reverted {
		f.summary += " and " + describeRollback(last, rollout)
	}

	return f
}

// findOutcome reports whether an app has rolled out the version since it was written, and
// returns the rollout. An app that already had the version counts as complete.
func (v version) findOutcome(a *api.App) (ended bool, rollout *api.Rollout) {
	rollout = a.Status.RolloutOfVersion(v.content, v.hash, v.writtenAt)
	return rollout != nil && isSettled(rollout), rollout
}
