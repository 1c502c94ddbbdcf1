package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// One server plans its writes in turn, so it needs no guard key. The simulations therefore have a second one: users
// write through the follower, while controllers and agents write through the leader.

// followerDelay is the time between the plan of a follower's write and its commit, in which the leader can write.
const followerDelay = 10 * time.Millisecond

// followerStore is the store of a server that never becomes the leader.
type followerStore struct{ apiserver.Store }

func (followerStore) WatchLeadership(context.Context) iter.Seq[bool] {
	return func(func(bool) bool) {}
}

func (f followerStore) Commit(ctx context.Context, txn apiserver.StoreTxn) (int64, error) {
	time.Sleep(followerDelay)
	return f.Store.Commit(ctx, txn)
}

// startFollower starts a second server on the store of the leader, and connects tc.client to it.
func (tc *testCluster) startFollower() (stop func()) {
	config := tc.config
	config.Name = "follower"
	config.Store = followerStore{config.Store}

	// After a restore, the leader has already changed the store.
	config.ResetServers = false
	config.PassiveSince = nil

	follower, err := apiserver.Open(tc.ctx, config)
	if err != nil {
		tc.t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(tc.ctx)

	var serving sync.WaitGroup
	serving.Go(func() { _ = follower.Run(ctx) }) // it ends only with its context

	tc.client = client.InProcess(follower.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}))

	return func() {
		cancel()
		serving.Wait()
	}
}

// compete lets two users create an object with the same spec at once, one through each server, and deletes both. The
// API may refuse either. It is for the audit to notice if it accepts too much.
func (tc *testCluster) compete(kind api.Info, namespace, spec string) {
	atLeader := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "bob"}))
	body := json.RawMessage(fmt.Sprintf(`{"spec":%s}`, spec))

	var users sync.WaitGroup
	defer users.Wait()

	for i, user := range []*client.Client{tc.client, atLeader} {
		users.Go(func() {
			path := client.Path(kind, namespace, fmt.Sprintf("rival-%d-%d", i, time.Now().UnixMilli()))

			err := user.Call(tc.ctx, http.MethodPut, path, nil, body, nil)
			if api.Is(err, api.Conflict) {
				return
			}

			if err == nil {
				time.Sleep(2 * followerDelay) // until the other write has been committed
				err = user.Call(tc.ctx, http.MethodDelete, path, nil, nil, nil)
			}

			if err != nil {
				tc.t.Errorf("create and delete %s: %v", path, err)
			}
		})

		time.Sleep(followerDelay / 2) // the follower has planned its write, and not committed it
	}
}
