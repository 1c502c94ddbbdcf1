package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// adminTokenDueFile exists in the data directory of a new or restored cluster until the
// server has created the admin token. Later starts create no token: users who have lost it
// can use the admin socket.
const adminTokenDueFile = AdminTokenFile + ".due"

// ensureAdminToken writes an admin token for the user who creates or restores a cluster. It
// revokes the admin tokens that servers have created before.
func (s *Server) ensureAdminToken(ctx context.Context) error {
	due := filepath.Join(s.cfg.DataDir, adminTokenDueFile)

	_, err := os.Stat(due)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("check whether an admin token is due: %w", err)
	}

	// A store in memory is a new cluster at each start, so it always needs a token.
	if isDue := err == nil || s.cfg.InMemory; !isDue {
		return nil
	}

	tokens := client.Of(s.system, api.Tokens)
	var all []*api.Token

	err = s.retryUntilReady(ctx, func() (err error) {
		all, _, err = tokens.List(ctx, "", nil)
		return err
	})
	if err != nil {
		return fmt.Errorf("list admin tokens: %w", err)
	}

	path := filepath.Join(s.cfg.DataDir, AdminTokenFile)

	// A start that was interrupted may have created the token already.
	valid, err := findValidToken(path, all)
	if err != nil {
		return err
	}

	if valid == "" {
		valid, err = s.createAdminToken(ctx, path, chooseAdminName(all))
		if err != nil {
			return err
		}
	}

	s.log.Info("admin token ready", "path", path, "token", valid)

	if err := s.revokeAdminTokens(ctx, all, valid); err != nil {
		return err
	}

	// Last, so that the next start finishes the revocation after a crash.
	return atomicfile.Remove(due)
}

// revokeAdminTokens deletes the admin tokens among all that servers have created, except the one with
// the ID keep. Tokens that users have created stay.
func (s *Server) revokeAdminTokens(ctx context.Context, all []*api.Token, keep string) error {
	tokens := client.Of(s.system, api.Tokens)

	for _, token := range all {
		isByServer := strings.HasPrefix(token.Meta.WrittenBy, string(apiserver.RoleSystem)+":")
		if token.Meta.Name == keep || !token.Spec.IsAdmin() || !isByServer {
			continue
		}

		err := s.retryUntilReady(ctx, func() error { return tokens.Delete(ctx, "", token.Meta.Name, token.Meta.UID) })
		if err != nil && !api.Is(err, api.NotFound) {
			return fmt.Errorf("revoke the previous admin token: %w", err)
		}

		s.log.Info("revoked the previous admin token", "token", token.Meta.Name, "description", token.Spec.Description)
	}

	return nil
}

// findValidToken returns the ID of the token in a file if it is a valid admin token, or else
// an empty string.
func findValidToken(path string, all []*api.Token) (id string, err error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}

	if err != nil {
		return "", fmt.Errorf("read the admin token: %w", err)
	}

	token, err := pki.ParseUserToken(string(b))
	if err != nil {
		return "", nil // the file is damaged: replace it
	}

	for _, t := range all {
		if t.Meta.Name == token.ID && t.Spec.Hash == token.Hash() && t.Spec.IsAdmin() {
			return token.ID, nil
		}
	}

	return "", nil
}

// chooseAdminName returns admin for a new cluster. A token that replaces it gets admin-2, the next one admin-3, so
// that the audit log tells them apart.
func chooseAdminName(all []*api.Token) string {
	last := 0

	for _, t := range all {
		if t.Meta.Name == "admin" {
			last = max(last, 1)
		} else if suffix, ok := strings.CutPrefix(t.Meta.Name, "admin-"); ok {
			if n, err := strconv.ParseUint(suffix, 10, 16); err == nil { // a random suffix is too large for 16 bits
				last = max(last, int(n))
			}
		}
	}

	if last == 0 {
		return "admin"
	}

	return fmt.Sprint("admin-", last+1)
}

// createAdminToken creates an admin token and writes it to a file.
func (s *Server) createAdminToken(ctx context.Context, path, name string) (id string, err error) {
	token := pki.NewUserToken()
	token.ID = name

	object := &api.Token{
		Meta: api.Meta{Name: token.ID},
		Spec: api.TokenSpec{
			Roles:       []string{api.RoleAdmin},
			Hash:        token.Hash(),
			Description: AdminTokenFile + " of server " + s.cfg.Name,
		},
	}

	// Create the object first, so that the token in the file is always valid.
	err = s.retryUntilReady(ctx, func() error {
		_, err := client.Of(s.system, api.Tokens).Create(ctx, object)
		return err
	})
	if err != nil {
		return "", fmt.Errorf("create the admin token: %w", err)
	}

	if err := atomicfile.Write(path, []byte(token.Reveal()+"\n")); err != nil {
		return "", fmt.Errorf("write the admin token: %w", err)
	}

	return token.ID, nil
}
