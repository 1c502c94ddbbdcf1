package etcd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// A member can join only with the exact list of the cluster's current members. The list
// from the time when it was added may be outdated: other members may have been removed, or
// this one starts a day later.

// Timeouts for the search of the current list.
const (
	joinTimeout = time.Minute
	joinRetry   = 300 * time.Millisecond
	askTimeout  = 3 * time.Second // for one member
)

// startMember starts the member. If it has to join a cluster, it uses the current list of
// members.
func (c Config) startMember(ctx context.Context, cfg *embed.Config) (*embed.Etcd, error) {
	if !c.Join || c.hasData() {
		return embed.StartEtcd(cfg)
	}

	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()

	var reason error // of the last attempt that ctx did not interrupt
	var logged string

	for {
		members, err := c.fetchMemberList(ctx)
		if err == nil {
			cfg.InitialCluster = initialCluster(members)

			var member *embed.Etcd
			member, err = embed.StartEtcd(cfg)
			// This error means that the members have changed since the list was fetched. It has only a text.
			if err == nil || !strings.Contains(err.Error(), "error validating peerURLs") {
				return member, err
			}
		}

		if reason == nil || ctx.Err() == nil {
			reason = err
		}

		if logged != err.Error() {
			logged = err.Error()
			c.logger().Warn("cannot join the store, retrying; "+
				"members must reach each other at their peer addresses in both directions",
				"peer", c.PeerAddress, "error", err)
		}

		if wait.Sleep(ctx, joinRetry) != nil {
			return nil, reason
		}
	}
}

// hasData reports whether the member has started before.
func (c Config) hasData() bool {
	_, err := os.Stat(filepath.Join(c.Dir, "member", "wal"))
	return err == nil
}

// fetchMemberList requests the current members from all other members. A member that lags
// behind may not know this one yet, so the result is the first list that contains it, in
// the order of addresses.
func (c Config) fetchMemberList(ctx context.Context) (map[string]string, error) {
	client, err := c.newPeerClient()
	if err != nil {
		return nil, err
	}
	defer client.CloseIdleConnections()

	var others []string
	for name, address := range c.Members {
		if name != c.Name {
			others = append(others, address)
		}
	}

	slices.Sort(others)

	lists := make([]map[string]string, len(others))
	errs := make([]error, len(others))
	var wg sync.WaitGroup
	for i, address := range others {
		wg.Go(func() {
			var all []*membership.Member

			err := askPeer(ctx, client, address, "/members", &all)
			if err == nil {
				lists[i], err = nameMembers(all, c.Name, c.PeerAddress)
			}

			errs[i] = err
		})
	}

	wg.Wait()

	for _, list := range lists {
		if list != nil {
			return list, nil
		}
	}

	return nil, fmt.Errorf("no other member of the store lists this one as a member: %w", errors.Join(errs...))
}

// nameMembers returns the addresses of members by name. The member at address gets the name
// self. Members without a name have not started yet.
func nameMembers(all []*membership.Member, self, address string) (map[string]string, error) {
	addresses := map[string]string{}
	for _, m := range all {
		switch {
		case slices.Contains(m.PeerURLs, peerURL(address)):
			addresses[self] = address
		case len(m.PeerURLs) > 0:
			peer := strings.TrimPrefix(m.PeerURLs[0], peerURL(""))

			// The list needs distinct names, so the address stands in for one that is missing or taken.
			name := m.Name
			if name == "" || name == self { // the name of an earlier member
				name = "at " + peer
			}

			addresses[name] = peer
		}
	}

	if addresses[self] == "" {
		return nil, fmt.Errorf("the store has the members %s, but none at %s",
			strings.Join(slices.Sorted(maps.Values(addresses)), ", "), address)
	}

	return addresses, nil
}

func peerURL(address string) string { return "https://" + address }

// initialCluster formats members for etcd.
func initialCluster(members map[string]string) string {
	var all []string
	for name, address := range members {
		all = append(all, name+"="+peerURL(address))
	}

	slices.Sort(all)

	return strings.Join(all, ",")
}
