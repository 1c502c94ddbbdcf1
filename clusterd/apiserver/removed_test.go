package apiserver

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestRemovedServerDoesNotStart checks that a deleted server finds its removal marker and does not
// start. A server that resets the servers ignores its marker.
func TestRemovedServerDoesNotStart(t *testing.T) {
	set := must(keys.New("test"))(t)

	synctest.Test(t, func(t *testing.T) {
		memory := store.NewMemory()
		s1, stop := run(t, Config{Name: "s1", Keys: set, Store: memory})
		c := client.InProcess(s1.InProcess(state.Identity{Role: state.RoleSystem, Name: "ada"}))
		servers := client.Of(c, api.Servers)
		must(servers.Create(t.Context(), &api.Server{
			Meta: api.Meta{Name: "s2"},
			Spec: api.ServerSpec{Address: "10.0.0.2:7443", Gossip: "10.0.0.2:7946"},
		}))(t)

		if err := servers.Delete(t.Context(), "", "s2", ""); err != nil {
			t.Fatal(err)
		}

		stop()
		open := func(name string, reset bool) error {
			_, err := Open(t.Context(), Config{
				Name:         name,
				Keys:         set,
				ResetServers: reset,
				Store:        uncloseable{memory},
			})

			return err
		}

		err := open("s2", false)
		gone, removed := errors.AsType[*RemovedError](err)
		if !removed || !strings.HasPrefix(gone.By, "system:ada") {
			t.Errorf("start of the removed server: got %v, want a RemovedError by system:ada", err)
		}

		for _, err := range []error{open("s3", false), open("s2", true), open("s2", false)} {
			if err != nil {
				t.Errorf("start of a server that was not removed, or that reset the servers: %v", err)
			}
		}
	})
}

// uncloseable is a store that remains open when the start of a server fails.
type uncloseable struct{ store.Store }

func (uncloseable) Close() error { return nil }

// stoppedStore is a member of etcd that has stopped after it was ready. It cannot tell that from a missing leader.
type stoppedStore struct{ store.Store }

func (stoppedStore) Get(context.Context, string) (store.Entry, error) {
	return store.Entry{}, store.ErrNoLeader
}

func (stoppedStore) Stopped() <-chan struct{} {
	stopped := make(chan struct{})
	close(stopped)

	return stopped
}

func TestStartEndsWhenTheStoreStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		_, err := Open(ctx, Config{Name: "s1", Store: stoppedStore{store.NewMemory()}})
		if err == nil || ctx.Err() != nil {
			t.Errorf("Open returned %v with a context that has the error %v, want an error at once", err, ctx.Err())
		}
	})
}
