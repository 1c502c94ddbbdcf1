package credentials

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// File has the named clusters of a user.
type File struct {
	Current  string             `json:"current,omitempty"` // used if nothing else selects a cluster
	Clusters map[string]Cluster `json:"clusters"`
}

// Cluster is what clusterd login stores.
type Cluster struct {
	Address       string    `json:"address"`                  // several are separated by commas
	CACertificate string    `json:"ca_certificate,omitempty"` // PEM; empty: the system's authorities
	Token         string    `json:"token,omitempty"`          // empty after a logout
	Login         string    `json:"login,omitempty"`          // empty if the token is not from a login
	User          string    `json:"user,omitempty"`
	ExpiresAt     time.Time `json:"expires_at,omitzero"`
}

// Path returns the path of the file.
func Path() (string, error) {
	if path := os.Getenv(EnvFile); path != "" {
		return path, nil
	}

	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("find the file for credentials: %w; set %s", err, EnvFile)
	}

	return filepath.Join(dir, "clusterd", "credentials.json"), nil
}

// Load reads the file. It has no clusters if it does not exist, or if the user has no home directory.
func Load() (*File, error) {
	f := &File{Clusters: map[string]Cluster{}}

	path, _ := Path() // no file has the empty path

	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}

	if err != nil {
		return nil, fmt.Errorf("read the named clusters: %w", err)
	}

	// The error of the decoder could have a part of a token.
	if json.Unmarshal([]byte(textfile.Normalize(text)), f) != nil || f.Clusters == nil {
		return nil, fmt.Errorf("%s is damaged: remove it, and run clusterd login again", path)
	}

	return f, nil
}

// Update reads the file, changes it and replaces it. Only its owner can read the new one.
func Update(change func(*File) error) error {
	path, err := Path()
	if err != nil {
		return err
	}

	f, err := Load()
	if err != nil {
		return err
	}

	if err := change(f); err != nil {
		return err
	}

	text, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}

	return atomicfile.Write(path, append(text, '\n'))
}

// Names returns the sorted names of the clusters.
func (f *File) Names() []string { return slices.Sorted(maps.Keys(f.Clusters)) }

// Get returns the cluster with a name.
func (f *File) Get(name string) (Cluster, error) {
	c, ok := f.Clusters[name]
	if !ok {
		return c, fmt.Errorf("there is no cluster %q: see clusterd cluster list, "+
			"or add it with clusterd login https://host:port --cluster %s", name, name)
	}

	return c, nil
}

// FindAddress returns the name of a cluster that has all servers of an address, or "". It tries preferred first.
func (f *File) FindAddress(address, preferred string) string {
	for _, name := range append([]string{preferred, f.Current}, f.Names()...) {
		if c, ok := f.Clusters[name]; ok && c.HasAddress(address) {
			return name
		}
	}

	return ""
}

// HasAddress reports whether all servers of an address belong to the cluster.
func (c Cluster) HasAddress(address string) bool {
	own := splitAddress(c.Address)

	return !slices.ContainsFunc(
		splitAddress(address),
		func(server string) bool { return !slices.Contains(own, server) },
	)
}

// splitAddress returns the URLs of the servers in an address.
func splitAddress(address string) (servers []string) {
	for server := range strings.SplitSeq(address, ",") {
		servers = append(servers, strings.TrimRight(strings.TrimSpace(server), "/"))
	}

	return servers
}
