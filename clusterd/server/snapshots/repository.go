package snapshots

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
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

// Repository is a restic repository with snapshots of clusters.
type Repository struct {
	restic.Repository

	file secretFile
}

// OpenRepository returns the repository at location. The file at secretPath has lines of KEY=VALUE with
// restic.SecretKeys.
func OpenRepository(location, secretPath string) (*Repository, error) {
	content, err := os.ReadFile(secretPath)
	if err != nil {
		return nil, fmt.Errorf("read the password of the repository: %w", err)
	}

	file, err := parseSecretFile(textfile.Normalize(content))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", secretPath, cmp.Or(textfile.Check(content), err))
	}

	repository := &Repository{Repository: restic.Repository{Location: location, Secret: file.values}, file: file}

	for _, name := range inheritedVariables {
		if value := os.Getenv(name); value != "" {
			repository.Env = append(repository.Env, name+"="+value)
		}
	}

	return repository, nil
}

// findPassword makes r use the literal password if only that opens the repository. It then reports that the repository
// lacks a key for the password that the file means.
func (r *Repository) findPassword(ctx context.Context) (lacksKey bool, err error) {
	password := r.file.values[restic.PasswordKey]

	// A line such as RESTIC_PASSWORD="" # to do must open the repository that it has created, but create no other.
	if password == "" {
		r.Secret = maps.Clone(r.Secret)
		r.Secret[restic.PasswordKey] = r.file.literalPassword

		if _, err := r.Snapshots(ctx); err != nil {
			return false, fmt.Errorf("%w: %w", errNoPassword, err)
		}

		return false, nil
	}

	err = r.TryPasswords(ctx, slices.Compact([]string{password, r.file.literalPassword})...)

	return r.Secret[restic.PasswordKey] != password, err
}

// Uploaded is a snapshot of a cluster in a repository.
type Uploaded struct {
	restic.Snapshot

	Cluster string // ID of the cluster
	Server  string // name of the server that saved it
}

// List returns the snapshots of clusters in a repository, the oldest first. It also finds the password with which the
// repository restores them.
func List(ctx context.Context, repository *Repository) (uploaded []Uploaded, err error) {
	if _, err := repository.findPassword(ctx); err != nil {
		return nil, err
	}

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
func Choose(all []Uploaded, id string, now time.Time) (Uploaded, error) {
	if len(all) == 0 {
		return Uploaded{}, errors.New("the repository has no snapshot of a cluster")
	}

	if id == Latest {
		newest := all[len(all)-1]
		if slices.ContainsFunc(all, func(other Uploaded) bool { return other.Cluster != newest.Cluster }) {
			return Uploaded{}, errors.New("the repository has snapshots of several clusters, and the latest may be " +
				"of a new, empty one: name an ID that clusterd snapshot list shows")
		}

		// It would stay the latest until that time. But it may also be the clock of this machine that is wrong.
		if clock.IsFuture(newest.Time, now) {
			return Uploaded{}, fmt.Errorf("the latest snapshot is dated %s, which is in the future: correct the clock "+
				"of this machine, or name an ID that clusterd snapshot list shows", newest.Time.Format(time.RFC3339))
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
