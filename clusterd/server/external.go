package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// Etcd configures an external etcd cluster for the cluster's state.
type Etcd struct {
	Endpoints []string // https://host:port of its members; http only on loopback
	Prefix    string   // of all keys; default: /clusterd
	// CAFile has the CA that signed its certificate; default: the CAs of the system.
	// CertFile and KeyFile are the client certificate.
	CAFile, CertFile, KeyFile string
	// Username and PasswordFile are for an etcd with authentication enabled.
	Username, PasswordFile string
}

// isSet reports whether the server uses an external etcd.
func (e Etcd) isSet() bool { return len(e.Endpoints) > 0 }

// check returns an error if the user or the password is missing.
func (e Etcd) check() error {
	switch {
	case e.Username != "" && e.PasswordFile == "":
		return fmt.Errorf("--etcd-username %s needs --etcd-password-file", e.Username)
	case e.Username == "" && e.PasswordFile != "":
		return errors.New("--etcd-password-file needs --etcd-username")
	}

	return nil
}

// password reads the password. Each login calls it, so that a changed password takes effect.
func (e Etcd) password() (string, error) {
	const flag = "--etcd-password-file"

	f, err := os.Open(e.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("%s: %w", flag, err)
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return "", fmt.Errorf("%s: %w", flag, err)
	}

	if info.Mode().Perm()&0o007 != 0 {
		return "", fmt.Errorf("%s: %s must not be accessible for other users, got mode %04o; run chmod 600 %[2]s",
			flag, e.PasswordFile, info.Mode().Perm())
	}

	b, err := io.ReadAll(f)
	if err != nil {
		return "", fmt.Errorf("%s: %w", flag, err)
	}

	password := strings.TrimRight(textfile.Normalize(b), "\r\n")
	if password == "" {
		return "", fmt.Errorf("%s: %s must contain the password of %s, but is empty", flag, e.PasswordFile, e.Username)
	}

	return password, nil
}

// DefaultEtcdPrefix is the default of Etcd.Prefix.
const DefaultEtcdPrefix = "/clusterd"

// etcdPrefixFile in the data directory has the prefix of the cluster in the external etcd. It
// prevents a server with a wrong --etcd-prefix from serving an empty cluster, whose nodes
// would stop all pods.
const etcdPrefixFile = "etcd"

func (s *Server) newExternalConfig() etcdstore.ExternalConfig {
	etcd := s.cfg.Etcd

	return etcdstore.ExternalConfig{
		Endpoints: etcd.Endpoints,
		Prefix:    etcd.Prefix,
		CAFile:    etcd.CAFile,
		CertFile:  etcd.CertFile,
		KeyFile:   etcd.KeyFile,
		Username:  etcd.Username,
		Password:  etcd.password,
		Name:      s.cfg.Name,
		Log:       s.log.Named("etcd"),
	}
}

// readEtcdPrefix returns the prefix of the server's cluster in the external etcd; empty if it
// has used none.
func readEtcdPrefix(dir string) (string, error) {
	b, err := os.ReadFile(filepath.Join(dir, etcdPrefixFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", fmt.Errorf("read the prefix of the cluster in etcd: %w", err)
	}

	return strings.TrimSpace(string(b)), nil
}

// checkEmbedded returns an error with advice if the server uses an external etcd.
func checkEmbedded(dir, advice string) error {
	prefix, err := readEtcdPrefix(dir)
	if err != nil || prefix == "" {
		return err
	}

	return fmt.Errorf("the state of the server in %s is in an external etcd, below %s: %s", dir, prefix, advice)
}

// checkStoreLocation returns an error if the configured store does not belong to the server's
// cluster. It runs before anything is written. exists reports whether an external etcd
// already contains the cluster.
func (s *Server) checkStoreLocation(ctx context.Context) (exists bool, err error) {
	etcd := s.cfg.Etcd
	dir := s.cfg.DataDir

	prefix, err := readEtcdPrefix(dir)
	if err != nil {
		return false, err
	}

	if !etcd.isSet() {
		return false, checkEmbedded(dir,
			"start the server with --etcd-endpoints, or use another --data-dir for another cluster")
	}

	if fileExists(filepath.Join(dir, storeDir)) {
		return false, fmt.Errorf(
			"%s already has a store, which --etcd-endpoints would not use: "+
				"remove --etcd-endpoints, or use another --data-dir",
			dir,
		)
	}

	if prefix != "" && prefix != etcd.Prefix {
		return false, fmt.Errorf(
			"--etcd-prefix %s: the cluster of %s has the prefix %s; for another cluster, use another --data-dir",
			etcd.Prefix, dir, prefix,
		)
	}

	// Read the password now, so that a problem with its file is not reported as one of --etcd-endpoints.
	if etcd.Username != "" {
		if _, err := etcd.password(); err != nil {
			return false, err
		}
	}

	exists, err = etcdstore.HasCluster(ctx, s.newExternalConfig())
	if err != nil {
		return false, fmt.Errorf("--etcd-endpoints: %w", err)
	}

	switch {
	case prefix != "" && !exists:
		return false, fmt.Errorf(
			"the etcd at %s has no cluster below %s, but the cluster of %s was there: "+
				"check --etcd-endpoints, or restore the data of etcd first",
			strings.Join(etcd.Endpoints, ", "), etcd.Prefix, dir,
		)
	// This server has used the cluster before. The remaining checks are only for its first start.
	case prefix != "":
		return true, nil
	case len(s.cfg.Join) > 0 && !exists:
		return false, fmt.Errorf(
			"--join: the etcd at %s has no cluster below %s: use the etcd and the prefix of the other servers",
			strings.Join(etcd.Endpoints, ", "), etcd.Prefix,
		)
	// With keys, the cluster may be from a first start of this server that ended before saveEtcdPrefix.
	case len(s.cfg.Join) == 0 && exists && !fileExists(filepath.Join(dir, keysFile)):
		return false, fmt.Errorf(
			"the etcd already has a cluster below %s: to join it, use --join and a token; "+
				"for a new cluster, use another --etcd-prefix",
			etcd.Prefix,
		)
	}

	return exists, nil
}

// saveEtcdPrefix writes etcdPrefixFile after the cluster exists.
func (s *Server) saveEtcdPrefix() error {
	if !s.cfg.Etcd.isSet() {
		return nil
	}

	return atomicfile.Write(filepath.Join(s.cfg.DataDir, etcdPrefixFile), []byte(s.cfg.Etcd.Prefix+"\n"))
}
