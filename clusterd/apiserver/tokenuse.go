package apiserver

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// tokenUsePrecision is how far status.last_used of a token may lag. Saving each use would turn reads into writes.
const tokenUsePrecision = 10 * time.Minute

// tokenUses has the times at which this server has last accepted tokens. Its zero value is empty.
type tokenUses struct {
	mu     sync.Mutex
	usedAt map[string]time.Time // by ID
}

// record notes a use of the token with an ID, which is empty for other credentials.
func (u *tokenUses) record(id string) {
	if id == "" {
		return
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	if u.usedAt == nil {
		u.usedAt = map[string]time.Time{}
	}

	u.usedAt[id] = api.Now()
}

// listUnsaved returns the uses that the tokens lack, and forgets the others.
func (u *tokenUses) listUnsaved(find func(id string) *api.Token) map[string]time.Time {
	u.mu.Lock()
	defer u.mu.Unlock()

	maps.DeleteFunc(u.usedAt, func(id string, at time.Time) bool { return !isUseMissing(find(id), at) })

	return maps.Clone(u.usedAt)
}

// isUseMissing reports whether a token needs a write for a use. One that was created again must not inherit it.
func isUseMissing(t *api.Token, at time.Time) bool {
	exists := t.Meta.Name != "" && !clock.Believe(t.Meta.CreatedAt, at).After(at)
	return exists && clock.Since(t.Status.LastUsed, at) >= tokenUsePrecision
}

// saveTokenUses writes status.last_used of tokens, until ctx ends.
func (s *Server) saveTokenUses(ctx context.Context) {
	find := func(id string) *api.Token { return s.authenticator.findToken(s.cache.Current(), id) }

	for wait.SleepUntilTick(ctx, reviewInterval) == nil {
		for id, at := range s.tokenUses.listUnsaved(find) {
			_, err := s.admission.Commit(ctx, state.SystemCaller("tokens"), func(t *admission.Txn) error {
				stored := t.Read(state.Tokens.Key("", id))

				token := state.View[*api.Token](stored)
				if token == nil || !isUseMissing(token, at) {
					return nil
				}

				used := stored.Copy()
				used.Status = state.Marshal(api.TokenStatus{Uses: token.Status.Uses, LastUsed: at})

				return t.Put(used)
			})
			if err != nil {
				s.log.Debug("last use of a token not saved; trying again", "token", id, "error", err)
				break
			}
		}
	}
}
