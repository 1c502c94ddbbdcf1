package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// joined is what a server receives when it joins a cluster.
type joined struct {
	keys    *keys.Set
	members map[string]string // of the store
}

// storeMembersFile has the members of the store until this server has started successfully.
// If the first start fails after joining, the next one continues with these members instead
// of creating a new cluster.
const storeMembersFile = "admitted"

// saveStoreMembers writes storeMembersFile, or removes it for nil.
func (s *Server) saveStoreMembers(members map[string]string) error {
	path := filepath.Join(s.cfg.DataDir, storeMembersFile)
	if members == nil {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		return nil
	}

	b, err := json.Marshal(members)
	if err != nil {
		return err
	}

	return atomicfile.Write(path, b)
}

// loadStoreMembers returns the members that a failed start has saved, or nil. It ignores them
// if the keys are missing: the server then has to join again.
func (s *Server) loadStoreMembers() (members map[string]string, err error) {
	b, err := os.ReadFile(filepath.Join(s.cfg.DataDir, storeMembersFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	if _, err := os.Stat(filepath.Join(s.cfg.DataDir, keysFile)); err != nil {
		return nil, nil
	}

	if err := json.Unmarshal(b, &members); err != nil {
		return nil, fmt.Errorf("decode %s: %w", storeMembersFile, err)
	}

	return members, nil
}

// join joins the cluster of the configured servers. It retries until one of them accepts or
// rejects the request. It returns nothing if this server is already a member, or creates a
// new cluster.
func (s *Server) join(ctx context.Context, gossipAddr string) (j joined, err error) {
	if j.members, err = s.loadStoreMembers(); err != nil || j.members != nil {
		return j, err
	}

	if hasStore(s.cfg.DataDir) {
		return j, nil
	}

	if len(s.cfg.Join) == 0 {
		if s.cfg.JoinToken != "" {
			return j, errors.New(
				"a join token needs --join with a server of the cluster; to create a new cluster, remove the token",
			)
		}

		return j, nil
	}

	token, err := pki.ParseJoinToken(s.cfg.JoinToken)
	if err != nil {
		return j, fmt.Errorf("--join needs a token of role server in --token-file or CLUSTERD_JOIN_TOKEN: %w", err)
	}

	req := pki.JoinRequest{
		Role:    pki.Server,
		Name:    s.cfg.Name,
		Address: s.addr,
		Gossip:  gossipAddr,
		Peer:    s.peer,
		Level:   s.cfg.Level,
		Program: daemon.UserAgent("clusterd"),
	}
	for i := 0; ; i++ {
		address, err := hostPort("--join", s.cfg.Join[i%len(s.cfg.Join)], DefaultPort)
		if err != nil {
			return j, err
		}

		requestCtx, cancel := context.WithTimeout(ctx, 30*time.Second)
		res, err := pki.Join(requestCtx, address, token, req)
		cancel()

		_, isRefused := errors.AsType[*pki.RejectedError](err)
		_, isWrongCA := errors.AsType[*pki.PinError](err)
		switch {
		case err == nil && res.Server == nil:
			return j, fmt.Errorf("join %s: the server did not return the keys of the cluster", address)
		case err == nil:
			if j.keys, err = keys.Parse(res.Server.Keys); err != nil {
				return j, fmt.Errorf("join %s: %w", address, err)
			}

			j.members = res.Server.Members
			s.log.Info("joined the cluster", "server", address, "members", len(j.members))

			if j.members != nil {
				err = s.saveStoreMembers(j.members)
			}

			return j, err
		case isRefused || isWrongCA || ctx.Err() != nil:
			return j, err
		}

		s.log.Warn("join failed, retrying", "error", err)

		select {
		case <-ctx.Done():
			return j, err
		case <-time.After(time.Second):
		}
	}
}
