package volumes

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
)

// A password can change in many ways: with its secret, with backup.secret, or with the backup of the namespace. But a
// repository only gets one that a node has fetched for a backup. So that is where the cluster retains it, and a node
// that finds the current one wrong tries the earlier ones (decision 92).

const (
	// passwordsKey is the key of the retained value that has the passwords, the oldest first.
	passwordsKey = "passwords"

	// Together, these keep the passwords of a volume within the size of a secret.
	maxPasswords     = 16
	maxPasswordBytes = 4 << 10
)

// password is one that a node has got for a backup into a repository.
type password struct {
	// Repository is the only one for which nodes get it. Otherwise a team could open the backups of others with the
	// password of the platform.
	Repository string `json:"repository"`
	Value      string `json:"value"`
	// LastGood is the ID of the volume's last good backup before it.
	LastGood string `json:"last_good,omitempty"`
	// HasWorked reports that a backup has succeeded before the next password came.
	HasWorked bool `json:"has_worked,omitempty"`
}

// ListEarlierPasswords returns the passwords other than current that a namespace has used for a repository, the newest
// first.
func ListEarlierPasswords(t *admission.Txn, namespace, repository, current string) (earlier []string, err error) {
	repository = strings.TrimSuffix(repository, "/")

	_, passwords, err := readPasswords(t, api.Volumes.Ref(namespace, path.Base(repository)))

	for _, p := range slices.Backward(passwords) {
		if p.Repository == repository && p.Value != current {
			earlier = append(earlier, p.Value)
		}
	}

	return earlier, err
}

// RetainPassword stages the password for the next backup of a volume, unless that of the previous one was the same.
func RetainPassword(t *admission.Txn, v *api.Volume, repository, value string) error {
	ref := api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)
	if len(value) > maxPasswordBytes {
		return state.Conflict(api.Conflict, ref, "%s must have at most %d bytes", restic.PasswordKey, maxPasswordBytes)
	}

	// The transaction must not leave a Content in a namespace that has just been removed.
	t.Read(state.Namespaces.Key("", ref.Namespace))

	retained, passwords, err := readPasswords(t, ref)
	if err != nil {
		return err
	}

	next := password{Repository: repository, Value: value, LastGood: v.Status.Backup.LastGood.ID}
	retained.Values[passwordsKey] = string(state.Marshal(addPassword(passwords, next)))

	return retained.Put(t)
}

// addPassword returns the passwords with next as the newest. If there are too many, it first drops those that have
// never worked, so that no series of typos displaces the one that opens a repository.
func addPassword(passwords []password, next password) []password {
	isSame := func(p password) bool { return p.Repository == next.Repository && p.Value == next.Value }

	if len(passwords) > 0 {
		last := &passwords[len(passwords)-1]
		if isSame(*last) {
			return passwords
		}

		last.HasWorked = last.HasWorked || (next.LastGood != "" && next.LastGood != last.LastGood)
	}

	if i := slices.IndexFunc(passwords, isSame); i >= 0 {
		next.HasWorked = passwords[i].HasWorked
		passwords = slices.Delete(passwords, i, i+1)
	}

	if len(passwords) >= maxPasswords {
		// The newest ones stay: a repository may have got one of them from a backup that has failed afterwards.
		older := passwords[:maxPasswords/2]
		i := max(0, slices.IndexFunc(older, func(p password) bool { return !p.HasWorked }))
		passwords = slices.Delete(passwords, i, i+1)
	}

	return append(passwords, next)
}

func readPasswords(t *admission.Txn, volume api.Ref) (retained *admission.Retained, passwords []password, err error) {
	retained, err = admission.ReadRetained(t, volume)
	if err != nil || len(retained.Values) == 0 {
		return retained, nil, err
	}

	if json.Unmarshal([]byte(retained.Values[passwordsKey]), &passwords) != nil {
		return nil, nil, fmt.Errorf("decode the passwords of %s: invalid JSON", volume) // the cause may quote them
	}

	return retained, passwords, nil
}
