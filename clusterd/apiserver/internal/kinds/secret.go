package kinds

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/keyring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Each write of a config or secret also stores its version, an immutable object of the kind
// Content, in the same transaction.
//
// The values of secrets never leave this file unencrypted. The spec that is stored contains
// only their hash. The values are encrypted and stored under a separate key that no route
// serves.

var configRules = Rules{
	prepare: func(t *Txn, _ *state.Object, in *Write) (*Write, error) {
		return in, putContent(t, in, in.Typed.(*api.Config).Spec.Content("config/"+in.Meta.Name), nil)
	},
	release: func(t *Txn, old *state.Object, typed api.Any) error {
		markContentDeleted(t, old.Ref(), typed.(*api.Config).Spec.Hash("config/"+old.Meta.Name))
		return nil
	},
}

var secretRules = Rules{
	prepare:       encryptSecret,
	hasSecretSpec: true,
	release: func(t *Txn, old *state.Object, typed api.Any) error {
		markContentDeleted(t, old.Ref(), typed.(*api.Secret).Spec.Hash)
		return nil
	},
}

var contentRules = Rules{
	release: func(t *Txn, old *state.Object, _ api.Any) error {
		t.RemoveIfExists(keyring.SealedKey(old.Meta.Namespace, old.Meta.Name))
		return nil
	},
}

// encryptSecret generates missing values, stages the encrypted values, and returns the write
// with their hash in place of the values.
func encryptSecret(t *Txn, old *state.Object, in *Write) (*Write, error) {
	secret := in.Typed.(*api.Secret)
	of := "secret/" + in.Meta.Name

	base, baseValues, err := readBaseVersion(t, old, in, secret.Spec.Hash)
	if err != nil {
		return nil, err
	}

	values, binaryKeys, err := completeValues(secret.Spec, base, baseValues)
	if err != nil {
		return nil, err
	}

	isGuess := mayBeGuess(t, in, secret.Spec)
	if !isGuess { // the limit would reveal the length of the stored values
		if err := checkCombinedValues(in, secret.Spec, values, binaryKeys); err != nil {
			return nil, err
		}
	}

	keys, err := t.Controller.Keys.Read(t.Txn)
	if err != nil {
		return nil, err
	}

	generators := api.Clone(secret.Spec).WithDefaults().Generate

	hashed := in.Meta.Namespace + "/" + of + "\x00" + string(state.Marshal(generators))
	if len(binaryKeys) > 0 {
		hashed += "\x00" + string(state.Marshal(binaryKeys))
	}

	version := api.ContentSpec{
		Of:         of,
		Keys:       slices.Sorted(maps.Keys(values)),
		BinaryKeys: binaryKeys,
		Generate:   secret.Spec.Generate,
		Hash:       keys.Secrets.HashValues(hashed, values),
		Size:       measureValues(values),
	}
	concealed := *secret
	concealed.Spec.Data = nil
	concealed.Spec.BinaryData = nil
	concealed.Spec.Hash = version.Hash

	if isGuess { // nothing may depend on whether this version exists
		concealed.Spec.Hash = ""
	} else if err := putContent(t, in, version, values); err != nil {
		return nil, err
	}

	stored := *in
	stored.Typed = &concealed
	stored.Spec = state.Marshal(concealed.Spec)
	concealed.Spec.Keys = version.Keys // only for the effective spec

	return &stored, nil
}

// mayBeGuess reports whether a write has values from a caller who may only plan the secret. The hash of the
// values, or any other sign that they equal the stored ones, would confirm a guess.
func mayBeGuess(t *Txn, in *Write, spec api.SecretSpec) bool {
	write := auth.Action{Verb: api.VerbWrite, Kind: state.Secrets, Namespace: in.Meta.Namespace, Name: in.Meta.Name}
	return len(spec.Data)+len(spec.BinaryData) > 0 && !auth.IsAllowed(t.By, write)
}

// checkCombinedValues checks that added and kept values together are within the limits of a secret.
func checkCombinedValues(in *Write, spec api.SecretSpec, values map[string]string, binaryKeys []string) error {
	if spec.Hash == "" || len(spec.Data)+len(spec.BinaryData) == 0 {
		return nil
	}

	declared := maps.Clone(values)
	for key := range spec.Generate {
		delete(declared, key)
	}

	var combined api.SecretSpec
	combined.Data, combined.BinaryData = api.ContentSpec{BinaryKeys: binaryKeys}.SplitData(declared)

	var errs api.Errors
	errs.Add("spec", combined.Validate())

	if len(errs) > 0 {
		return state.Invalid(in.Ref(), errs)
	}

	return nil
}

// measureValues returns the size of a secret's values in the store. It is rounded up, so that it does not reveal
// the length of a password.
func measureValues(values map[string]string) api.Memory {
	const step = 4 << 10

	return api.Memory(api.Size(int64(len(state.Marshal(values))+step-1) / step * step))
}

// readBaseVersion returns the version of a secret whose values a write keeps: the one with the
// declared hash, or else the current one. It is nil for a new secret.
func readBaseVersion(
	t *Txn, old *state.Object, in *Write, declared string,
) (*api.ContentSpec, map[string]string, error) {
	hash := declared
	if hash == "" && old != nil {
		var previous api.SecretSpec
		if err := json.Unmarshal(old.Spec, &previous); err != nil {
			return nil, nil, fmt.Errorf("decode %s: %w", old.Ref(), err)
		}

		hash = previous.Hash
	}

	base, values, err := ReadContent(t, in.Meta.Namespace, "secret/"+in.Meta.Name, hash)
	if err != nil {
		return nil, nil, err
	}

	if declared != "" && base == nil {
		return nil, nil, state.InvalidField(in.Ref(), "spec.hash",
			"the version with this hash is no longer stored: set data instead")
	}

	return base, values, nil
}

// completeValues returns all values of a secret. A spec with a hash, or that omits both maps of data, keeps the
// other data of base. An empty map is not omitted. A generated value stays as long as its settings do.
func completeValues(
	spec api.SecretSpec, base *api.ContentSpec, baseValues map[string]string,
) (values map[string]string, binaryKeys []string, err error) {
	generated := api.Deref(base).Generate

	values = map[string]string{}
	maps.Copy(values, api.MergeData(spec.Data, spec.BinaryData))
	binaryKeys = slices.Sorted(maps.Keys(spec.BinaryData))

	omitsData := spec.Data == nil && spec.BinaryData == nil
	if omitsData || spec.Hash != "" {
		for key, value := range baseValues {
			_, wasGenerated := generated[key]
			_, isGenerated := spec.Generate[key]
			_, isWritten := values[key]

			if wasGenerated || isGenerated || isWritten {
				continue
			}

			values[key] = value
			if slices.Contains(base.BinaryKeys, key) {
				binaryKeys = append(binaryKeys, key)
			}
		}

		slices.Sort(binaryKeys)
	}

	for key, settings := range spec.Generate {
		if previous, ok := generated[key]; ok && previous.Same(settings) {
			values[key] = baseValues[key]
			continue
		}

		values[key], err = generateValue(settings)
		if err != nil {
			return nil, nil, err
		}
	}

	return values, binaryKeys, nil
}

// generateValue returns a random value of a secret.
func generateValue(g api.Generate) (string, error) {
	chars := api.Charsets[g.Charset]
	if chars == "" {
		chars = api.Charsets["alnum"]
	}

	length := 32
	if g.Length != nil {
		length = *g.Length
	}

	b := make([]byte, length)
	for i := range b {
		j, err := rand.Int(rand.Reader, big.NewInt(int64(len(chars))))
		if err != nil {
			return "", fmt.Errorf("generate a value: %w", err)
		}

		b[i] = chars[j.Int64()]
	}

	return string(b), nil
}

// putContent stages a version of a config or secret unless it exists. secretValues are stored
// encrypted.
func putContent(t *Txn, in *Write, c api.ContentSpec, secretValues map[string]string) error {
	ns := in.Meta.Namespace
	name := api.ContentName(c.Of, c.Hash)
	if t.Read(state.Contents.Key(ns, name)) != nil {
		return nil
	}

	owner := in.Ref()
	o := &state.Object{
		Key:  state.Contents.Key(ns, name),
		Kind: state.Contents,
		Spec: state.Marshal(c),
		Meta: &api.Meta{
			Name:       name,
			Namespace:  ns,
			UID:        api.NewUID(),
			Owner:      &owner,
			Generation: 1,
			CreatedAt:  t.Now,
		},
	}
	if err := chargeContent(t, owner, o, c); err != nil {
		return err
	}

	RecordWriter(t, o)
	t.Put(o)

	if secretValues == nil {
		return nil
	}

	keys, err := t.Controller.Keys.Read(t.Txn)
	if err != nil {
		return err
	}

	key := keyring.SealedKey(ns, name)
	t.Read(key)
	t.Set(key, keys.Secrets.Seal(keyring.SealedName(ns, name), state.Marshal(secretValues)))

	return nil
}

// markContentDeleted marks the current version of a config or secret that is being deleted.
// Apps and jobs that still name the config or secret keep using the marked version. If the
// store is nearly full, the version stays unmarked, because only deletions are allowed. Apps
// then use the versions that their rollouts recorded.
func markContentDeleted(t *Txn, ref api.Ref, hash string) {
	if t.Controller.Space.IsFull() {
		return
	}

	of := strings.ToLower(ref.Kind) + "/" + ref.Name

	version := t.Read(state.Contents.Key(ref.Namespace, api.ContentName(of, hash)))
	if version == nil {
		return
	}

	marked := version.Copy()
	marked.Status = state.Marshal(api.ContentStatus{DeletedAt: t.Now})
	t.Put(marked)
}

// hashRE matches the hash of a version. With another text, the name of a version could be that of another secret's.
var hashRE = regexp.MustCompile(`^[0-9a-f]{16}$`)

// ReadContent returns a version of a config or secret, and its values. The version is nil if it
// does not exist.
func ReadContent(t *Txn, namespace, of, hash string) (*api.ContentSpec, map[string]string, error) {
	if !hashRE.MatchString(hash) {
		return nil, nil, nil
	}

	o := t.Read(state.Contents.Key(namespace, api.ContentName(of, hash)))
	if o == nil {
		return nil, nil, nil
	}

	return t.Controller.Keys.Contents(o, t.Peek)
}

// checkContentsExist checks that the versions of configs and secrets that a new pod uses exist.
// The transaction fails if one of them is removed before it commits.
func checkContentsExist(t *Txn, pod *api.Pod) error {
	for of, hash := range pod.Spec.Contents {
		if t.Read(state.Contents.Key(pod.Meta.Namespace, api.ContentName(of, hash))) == nil {
			return state.Conflict(api.Precondition, pod.Ref(), "version %s of %s no longer exists", hash, of)
		}
	}

	return nil
}

// listSecretVersions returns the current version of a secret, or the last ones if it was deleted.
func listSecretVersions(t *Txn, namespace, name string) ([]api.ContentCandidate, error) {
	of := "secret/" + name

	secret, err := state.View[*api.Secret](t.Read(state.Secrets.Key(namespace, name)))
	if err != nil {
		return nil, err
	}

	if secret == nil {
		return listLastVersions(t, namespace, of), nil
	}

	versionKey := state.Contents.Key(namespace, api.ContentName(of, secret.Spec.Hash))

	version, err := state.View[*api.Content](t.Read(versionKey))
	if err != nil || version == nil {
		return nil, err
	}

	declared := version.Spec.Candidate()
	declared.Declared = true

	return []api.ContentCandidate{declared}, nil
}

// listLastVersions returns the versions of a config or secret that were current when it was deleted.
// There are several if it was created again and deleted again.
func listLastVersions(t *Txn, namespace, of string) (out []api.ContentCandidate) {
	t.Snapshot().EachWhere(state.Contents, "of", of, func(o *state.Object) bool {
		version, err := state.View[*api.Content](o)
		if err == nil && version.Meta.Namespace == namespace && !version.Status.DeletedAt.IsZero() {
			out = append(out, version.Spec.Candidate())
		}

		return true
	})

	return out
}

// chargeContent checks the quota for a new version of the config or secret owner.
func chargeContent(t *Txn, owner api.Ref, o *state.Object, spec api.ContentSpec) error {
	o.SetCharge(&api.Content{Meta: *o.Meta, Spec: spec})

	return checkQuota(t, owner, quotaRequest{
		key:   o.Key,
		after: o.Charge,
		field: func(string) string { return "spec" },
	})
}
