package apiserver

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// decayingStore has a damaged entry once isDamaged is set.
type decayingStore struct {
	store.Store

	isDamaged bool
}

func (s *decayingStore) List(ctx context.Context, r store.Range) (store.Page, error) {
	if s.isDamaged {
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

		decaying.isDamaged = true

		if err := s.Run(ctx); !errors.Is(err, store.ErrDamaged) {
			t.Errorf("got %v, want the damage", err)
		}
	})
}
