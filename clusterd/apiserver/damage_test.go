package apiserver

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// decayingStore has a damaged entry once isDamaged is set.
type decayingStore struct {
	store.Store

	isDamaged atomic.Bool
}

func (s *decayingStore) List(ctx context.Context, r store.Range) (store.Page, error) {
	if s.isDamaged.Load() {
		return store.Page{}, store.ErrDamaged
	}

	return s.Store.List(ctx, r)
}

// A server that kept retrying would stay a member of etcd, and could be elected without a cache.
func TestServerStopsIfItsCacheMeetsDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		decaying := &decayingStore{Store: store.NewMemory()}

		s := must(Open(ctx, Config{Name: "s1", Store: decaying}))(t)
		defer s.Close()

		decaying.isDamaged.Store(true)

		if err := s.Run(ctx); !errors.Is(err, store.ErrDamaged) {
			t.Errorf("got %v, want the damage", err)
		}
	})
}

func TestRequestThatMeetsDamageNamesTheRunbook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		decaying := &decayingStore{Store: store.NewMemory()}

		s, stop := run(t, Config{Name: "s1", Store: decaying})
		defer s.Close()
		defer stop()

		synctest.Wait()
		decaying.isDamaged.Store(true)

		wantResponse(t, s, system, "GET", "/v1/changes", "", 503, "A damaged store")
	})
}
