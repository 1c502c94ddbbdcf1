package changes

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// A session is a shell, a tunnel or a copy of files. Unlike a change, it needs no write, and a connection pool or a
// script opens thousands. So a server records equal sessions once in repeatInterval. Beyond the budget of its user, a
// session loses its details, which makes it equal to the others in the same workload. A flood thus costs few writes,
// and still cannot hide that the user has entered another workload.

const repeatInterval = 10 * time.Minute

// detailBudget is the number of a user's sessions that get their details.
var detailBudget = ratelimit.Rate{Burst: 100, Interval: time.Minute}

// Session is the access of a user to a pod of a workload.
type Session struct {
	Verb     api.ChangeVerb
	Workload api.Ref
	api.PodSession
}

type sessionKey struct {
	by state.Identity
	Session
}

// recentSessions has the sessions that this server has recorded lately. Its zero value is ready to use.
type recentSessions struct {
	details ratelimit.Limiter[state.Identity]

	mu         sync.Mutex
	recordedAt map[sessionKey]time.Time
	prunedAt   time.Time
}

// add returns what has to be recorded of a session, and false if that is already done.
func (r *recentSessions) add(key sessionKey, now time.Time) (sessionKey, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	isOld := func(_ sessionKey, at time.Time) bool { return clock.Since(at, now) >= repeatInterval }

	if r.recordedAt == nil {
		r.recordedAt = map[sessionKey]time.Time{}
	}

	if clock.Since(r.prunedAt, now) >= repeatInterval {
		maps.DeleteFunc(r.recordedAt, isOld)
		r.prunedAt = now
	}

	if !isOld(key, r.recordedAt[key]) {
		return key, false
	}

	if hasBudget := r.details.Take(key.by, detailBudget, 1); !hasBudget {
		key.PodSession = api.PodSession{}
	}

	isNew := isOld(key, r.recordedAt[key])
	if isNew {
		r.recordedAt[key] = now
	}

	return key, isNew
}

func (r *recentSessions) forget(key sessionKey) {
	r.mu.Lock()
	defer r.mu.Unlock()

	delete(r.recordedAt, key)
}

// RecordSession records that a user opens a session. After an error, the caller must not open it.
func (l *Log) RecordSession(ctx context.Context, by state.Caller, s Session) error {
	for _, chosenByClient := range []*string{&s.Container, &s.Image, &s.Port, &s.Path} {
		*chosenByClient = human.Shorten(strings.ToValidUTF8(*chosenByClient, "?"), maxPath)
	}

	key, isNew := l.sessions.add(sessionKey{by.Identity, s}, api.Now())
	if !isNew {
		return nil
	}

	size := 0

	_, err := l.Committer.Commit(ctx, state.SystemCaller("changes"), func(t *state.Txn) error {
		size = stageRecord(t, by, []change{{Verb: key.Verb, Ref: key.Workload, Session: &key.PodSession}})
		t.Set(touchKey, state.Marshal(t.Now))

		return nil
	})

	l.CountWritten(size) // also after an error: a write that timed out may have been committed

	if err != nil {
		l.sessions.forget(key)
		return fmt.Errorf("record the session: %w", err)
	}

	return nil
}
