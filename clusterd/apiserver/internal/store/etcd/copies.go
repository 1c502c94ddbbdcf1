package etcd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/storage/datadir"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/boltfile"
)

// Two copies of a member's data directory share one vote, and each lacks the writes that the other has
// acknowledged. So before a member starts, it asks the others whether a copy runs, or has taken its place.

// addressesFile in the data directory has each peer address that the member has had, one on a line.
const addressesFile = "peer-addresses"

// checkForCopies returns an error if a copy has the place of this member. Otherwise it records the address.
func (c Config) checkForCopies(ctx context.Context) error {
	path := filepath.Join(c.Dir, addressesFile)

	saved, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	own := append(strings.Fields(string(saved)), c.getAddress())

	if c.hasData() {
		own, err = c.askAboutCopies(ctx, own)
		if errors.Is(err, boltfile.ErrInUse) {
			return nil // the member runs, so the start fails at its port
		}

		if err != nil {
			return err
		}
	}

	slices.Sort(own)

	lines := strings.Join(slices.Compact(own), "\n") + "\n"
	if lines == string(saved) {
		return nil
	}

	return atomicfile.Write(path, []byte(lines))
}

// askAboutCopies looks for a copy at own, the addresses that this member has had, and at those of all members. It
// returns own plus the address that the database has for this member, which a restore may have chosen.
func (c Config) askAboutCopies(ctx context.Context, own []string) ([]string, error) {
	members, err := readMembers(DatabasePath(c.Dir))
	if err != nil {
		return nil, err
	}

	log, err := readLog(datadir.ToWALDir(c.Dir))
	if err != nil {
		return nil, err
	}

	var others []string

	for _, m := range members {
		if m.ID == log.member {
			own = append(own, getPeerAddress(m.PeerURLs))
		} else {
			others = append(others, getPeerAddress(m.PeerURLs))
		}
	}

	client, err := c.newPeerClient()
	if err != nil {
		return nil, err
	}
	defer client.CloseIdleConnections()

	return own, c.findCopy(log.member, own, findPeers(ctx, client, slices.Concat(own, others)))
}

// findCopy returns an error if one of the peers is this member, or knows it at an address that is not in own.
// A peer that lags behind may know any address in own.
func (c Config) findCopy(self types.ID, own []string, peers []peerInfo) error {
	for _, peer := range peers {
		if peer.ID == self {
			return fmt.Errorf("server %s is still running at %s, with a copy of this data directory: "+
				"to move the server here, stop it and copy its data again; "+
				"to add a server, empty the data directory and join with another name", c.Name, peer.Address)
		}
	}

	if c.singleMember { // a recovery accepts that writes are lost
		return nil
	}

	for _, peer := range peers {
		if address, ok := peer.Members[self]; ok && !slices.Contains(own, address) {
			return fmt.Errorf("server %s has moved to %s, so this data directory is an outdated copy: "+
				"start the server there, or copy its data again; "+
				"if its data is lost, empty the data directory and join with a new token", c.Name, address)
		}
	}

	return nil
}
