package etcd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Members may start at new addresses. Two members can exchange messages if one of them knows the address of
// the other. So a member that finds no leader searches for the others, and corrects its own list. With a
// leader, each member then publishes its address through raft. The set of members never changes.

// Timing of the search for other members, and of the publication of an address.
const (
	searchInterval  = time.Second
	searchWarnAfter = 10 * time.Second
	publishTimeout  = 2 * time.Second // raft drops the proposal while another member's is pending
	publishRetry    = 100 * time.Millisecond
)

// movedError has the new addresses of other members by name. etcd reads addresses only at its start, so this error ends
// the start. The caller then calls saveMoves, and starts the member again.
type movedError map[string]string

func (movedError) Error() string { return "other members have new addresses" }

// connect waits until the member serves requests, and the others know its address. It returns a movedError
// if it finds members at new addresses before that.
func (s *Embedded) connect(ctx context.Context, c Config) error {
	var background sync.WaitGroup
	defer background.Wait()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	if !c.singleMember { // a recovery to a single member removes all others, so there are none to find
		background.Go(func() { cancel(s.searchMembers(ctx, c)) })
	}

	err := s.startAtAddress(ctx, c)
	if errors.Is(err, context.Canceled) {
		return context.Cause(ctx)
	}

	return err
}

// publishedFile in the data directory has the last peer address that this member has published through raft. The
// member's own list does not prove a publication: it may come from the snapshot of a member that has only found the
// address by its search.
const publishedFile = "published-address"

// startAtAddress waits until the member is ready, and publishes its address if that has changed.
func (s *Embedded) startAtAddress(ctx context.Context, c Config) error {
	path := filepath.Join(c.Dir, publishedFile)

	published, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	isSaved := string(published) == c.getAddress()
	hasMoved := len(published) > 0 && !isSaved // the file does not exist until the first start has succeeded

	// This comes first: a member that lags behind needs a snapshot, which the leader sends to its address.
	if hasMoved || s.isListedElsewhere(c) {
		if err := s.publishAddress(ctx, c); err != nil {
			return err
		}
	}

	if err := s.waitUntilReady(ctx); err != nil {
		return err
	}

	if s.isListedElsewhere(c) { // the list may have been an earlier one, while etcd replayed its log
		if err := s.publishAddress(ctx, c); err != nil {
			return err
		}
	}

	if isSaved {
		return nil
	}

	return atomicfile.Write(path, []byte(c.getAddress()))
}

// isListedElsewhere reports whether the member's own list has it at another address than the configured one.
func (s *Embedded) isListedElsewhere(c Config) bool {
	self := s.Self()
	return self.ID != 0 && self.Address != c.getAddress() // a member that joins has no list yet
}

// publishAddress makes the configured address that of this member in the cluster. That needs a majority,
// so it has no time limit of its own: see waitForMajority.
func (s *Embedded) publishAddress(ctx context.Context, c Config) error {
	server := s.member.Server

	update := membership.Member{ID: server.MemberID()}
	update.PeerURLs = newMovedURLs(update.ID, c.getAddress())

	for {
		attempt, cancelAttempt := context.WithTimeout(ctx, publishTimeout)
		_, err := server.UpdateMember(attempt, update)
		cancelAttempt()

		if err == nil {
			c.logger().Info("peer address of this server changed", "peer", c.getAddress())
			return nil
		}

		select {
		case <-server.StoppingNotify():
			return store.ErrRemoved
		case <-ctx.Done():
			return fmt.Errorf("publish the new peer address %s: %w", c.getAddress(), ctx.Err())
		case <-time.After(publishRetry):
		}
	}
}

// searchMembers looks for members at new addresses while there is no leader. It returns a movedError, or
// another error if it cannot search or ctx has ended.
func (s *Embedded) searchMembers(ctx context.Context, c Config) error {
	client, err := c.newPeerClient()
	if err != nil {
		return err
	}
	defer client.CloseIdleConnections()

	startedAt := time.Now()
	hasWarned := false

	for {
		if err := wait.Sleep(ctx, searchInterval); err != nil {
			return err
		}

		if s.member.Server.Leader() != 0 {
			continue
		}

		members := s.convertMembers(s.localMembers())
		if moved := planMoves(members, findPeers(ctx, client, c.listCandidates(ctx, members))); len(moved) > 0 {
			return moved
		}

		if !hasWarned && time.Since(startedAt) > searchWarnAfter {
			hasWarned = true

			c.logger().Warn("waiting for a majority of the servers; "+
				"if they have new addresses, list these in join, and restart this server", "members", len(members))
		}
	}
}

// listCandidates returns the addresses of the members, and those of the seeds with each port that a member uses.
func (c Config) listCandidates(ctx context.Context, members []store.Member) []string {
	known := []string{c.getAddress()}
	for _, m := range members {
		known = append(known, m.Address)
	}

	if c.Seeds == nil {
		return known
	}

	all := slices.Clone(known)

	for _, host := range c.Seeds(ctx) {
		for _, address := range known {
			_, port, _ := net.SplitHostPort(address)
			all = append(all, net.JoinHostPort(host, port))
		}
	}

	return all
}

// findPeers returns the members that answer at the candidates, or at the addresses that these know.
func findPeers(ctx context.Context, client *http.Client, candidates []string) (found []peerInfo) {
	var (
		requests sync.WaitGroup
		asked    sync.Map
		mu       sync.Mutex // guards found
		askAll   func(addresses []string)
	)

	ask := func(address string) {
		var info peerInfo
		if askPeer(ctx, client, address, whoPath, &info) != nil {
			return
		}

		askAll(slices.Collect(maps.Values(info.Members)))

		mu.Lock()
		defer mu.Unlock()

		found = append(found, info)
	}

	askAll = func(addresses []string) {
		for _, address := range addresses {
			if _, wasAsked := asked.LoadOrStore(address, true); !wasAsked {
				requests.Go(func() { ask(address) })
			}
		}
	}

	askAll(candidates)
	requests.Wait()

	return found
}

// planMoves returns the other members that were found, but not at their recorded addresses.
func planMoves(members []store.Member, found []peerInfo) movedError {
	moved := movedError{}

	for _, m := range members {
		if m.Self || m.Name == "" { // a member has no name until its first start
			continue
		}

		// A name can be in several answers. If one of them has the recorded address, that still works and is kept.
		at := slices.IndexFunc(found, func(p peerInfo) bool { return p.Name == m.Name })
		hasStayed := slices.ContainsFunc(found, func(p peerInfo) bool {
			return p.Name == m.Name && p.Address == m.Address
		})

		if at >= 0 && !hasStayed {
			moved[m.Name] = found[at].Address
		}
	}

	return moved
}

// saveMoves writes new addresses of other members to the database of this one, which must be stopped.
func (c Config) saveMoves(moved movedError) error {
	log := zap.New(logCore{log: c.logger()})
	db := backend.NewDefaultBackend(log, datadir.ToBackendFileName(c.Dir))

	saved := schema.NewMembershipBackend(log, db)
	members, _ := saved.MustReadMembersFromBackend() // the second result has the removed ones

	for _, m := range members {
		if address, ok := moved[m.Name]; ok {
			c.logger().Info("server found at a new address", "server", m.Name, "peer", address)

			m.PeerURLs = newMovedURLs(m.ID, address)
			saved.MustSaveMemberToBackend(m)
		}
	}

	db.ForceCommit()

	return errors.Join(skipAppliedEntries(log, c.Dir, db), db.Close())
}

// skipAppliedEntries records in the write-ahead log of a stopped member that db is a snapshot, as etcd does
// from time to time. Otherwise the next start would replay earlier changes of addresses over the new ones.
func skipAppliedEntries(log *zap.Logger, dir string, db backend.Backend) (err error) {
	tx := db.ReadTx()
	tx.RLock()
	applied, _ := schema.UnsafeReadConsistentIndex(tx)
	voters := schema.UnsafeConfStateFromBackend(log, tx)
	tx.RUnlock()

	snapshots, err := wal.ValidSnapshotEntries(log, datadir.ToWALDir(dir))
	if err != nil {
		return err
	}

	last := &walpb.Snapshot{}
	if len(snapshots) > 0 {
		last = snapshots[len(snapshots)-1]
	}

	file, err := wal.Open(log, datadir.ToWALDir(dir), last)
	if err != nil {
		return err
	}

	defer func() { err = errors.Join(err, file.Close()) }()

	_, state, entries, err := file.ReadAll()
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if entry.GetIndex() != applied {
			continue
		}

		// etcd saves the commit index lazily, and ignores a snapshot beyond it.
		state.Commit = new(max(state.GetCommit(), applied))
		if err := file.Save(state, nil); err != nil {
			return err
		}

		return file.SaveSnapshot(&walpb.Snapshot{Index: entry.Index, Term: entry.Term, ConfState: voters})
	}

	return nil // the last snapshot has all applied entries
}

// newMovedURLs returns the peer URLs of a member with a new address. They have its ID as the user, which has no effect
// on connections. Without the ID, two members could not swap addresses: etcd refuses a URL that another member has.
func newMovedURLs(id types.ID, address string) []string {
	return []string{peerURL(id.String() + "@" + address)}
}

// getPeerAddress returns host:port of a member's peer URLs, or "".
func getPeerAddress(urls []string) string {
	if len(urls) == 0 {
		return ""
	}

	u, err := url.Parse(urls[0])
	if err != nil {
		return ""
	}

	return u.Host
}
