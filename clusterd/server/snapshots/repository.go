package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// The files of a snapshot in a repository.
const (
	SnapshotName = "cluster.snap"
	KeysName     = "keys.json"
)

// The tags of a snapshot in a repository.
const (
	clusterTag = "clusterd-cluster"
	serverTag  = "clusterd-server"
)

// Latest stands for the ID of the newest snapshot.
const Latest = "latest"

// inheritedVariables are those of this process that restic needs to reach a repository.
var inheritedVariables = []string{
	"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy", "NO_PROXY", "no_proxy",
	"SSL_CERT_FILE", "SSL_CERT_DIR", "TMPDIR",
}

// OpenRepository returns the repository at location. secretFile has lines of KEY=VALUE with restic.SecretKeys.
func OpenRepository(location, secretFile string) (*restic.Repository, error) {
	content, err := os.ReadFile(secretFile)
	if err != nil {
		return nil, fmt.Errorf("read the password of the repository: %w", err)
	}

	secret, err := parseSecret(textfile.Normalize(content))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", secretFile, cmp.Or(textfile.Check(content), err))
	}

	repository := &restic.Repository{Location: location, Secret: secret}

	for _, name := range inheritedVariables {
		if value := os.Getenv(name); value != "" {
			repository.Env = append(repository.Env, name+"="+value)
		}
	}

	return repository, nil
}

// parseSecret reads the lines of a secret file. Its errors quote nothing of them.
func parseSecret(content string) (map[string]string, error) {
	secret := map[string]string{}

	for i, line := range strings.Split(content, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}

		key, value, _ := strings.Cut(strings.TrimPrefix(line, "export "), "=")
		if !slices.Contains(restic.SecretKeys, key) {
			return nil, fmt.Errorf("line %d must be KEY=VALUE, with one of the keys %s",
				i+1, strings.Join(restic.SecretKeys, ", "))
		}

		// Quotes are removed, so that the password is the same as when a shell sources this file to run restic.
		isQuoted := len(value) > 1 && value[0] == value[len(value)-1] && strings.ContainsAny(value[:1], `"'`)
		if isQuoted {
			value = value[1 : len(value)-1]
		}

		secret[key] = value
	}

	if secret[restic.PasswordKey] == "" {
		return nil, errors.New(restic.PasswordKey + " is required")
	}

	return secret, nil
}

// Uploaded is a snapshot of a cluster in a repository.
type Uploaded struct {
	restic.Snapshot

	Cluster string // ID of the cluster
	Server  string // name of the server that saved it
}

// List returns the snapshots of clusters in a repository, the oldest first.
func List(ctx context.Context, repository *restic.Repository) (uploaded []Uploaded, err error) {
	all, err := repository.Snapshots(ctx)
	if err != nil {
		return nil, err
	}

	for _, s := range all {
		// A snapshot without the tag is some other backup in the same repository.
		if cluster := s.Tag(clusterTag); cluster != "" {
			uploaded = append(uploaded, Uploaded{Snapshot: s, Cluster: cluster, Server: s.Tag(serverTag)})
		}
	}

	return uploaded, nil
}

// Choose returns the snapshot of a List whose ID starts with id. It refuses Latest if there are several clusters:
// the newest may be the empty one that a server created when it was installed again.
func Choose(all []Uploaded, id string) (Uploaded, error) {
	if len(all) == 0 {
		return Uploaded{}, errors.New("the repository has no snapshot of a cluster")
	}

	if id == Latest {
		newest := all[len(all)-1]
		if slices.ContainsFunc(all, func(other Uploaded) bool { return other.Cluster != newest.Cluster }) {
			return Uploaded{}, errors.New("the repository has snapshots of several clusters, and the latest may be " +
				"of a new, empty one: name an ID that clusterd snapshot list shows")
		}

		return newest, nil
	}

	found := slices.DeleteFunc(slices.Clone(all), func(s Uploaded) bool { return !strings.HasPrefix(s.ID, id) })
	if len(found) != 1 {
		return Uploaded{}, fmt.Errorf("%d snapshots have the ID %q: name %s, or an ID from clusterd snapshot list",
			len(found), id, Latest)
	}

	return found[0], nil
}
