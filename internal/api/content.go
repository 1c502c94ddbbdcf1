package api

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Contents are the versions of configs and secrets.
var Contents = &Kind[*Content]{
	Name:    "Content",
	Plural:  "contents",
	Aliases: []string{"content"},
	Scope:   Namespaced,
	Derived: true,
	Doc:     "One version of a config or secret. The cluster keeps it while it is the current version, in use, or needed for a rollback. One named retained-NAME has the values that have left a secret, and one named passwords-NAME the passwords of a volume's backups. These stay until you delete them or their namespace.",
	Indexes: map[string]func(*Content) string{"of": func(c *Content) string { return c.Spec.Of }},
	Columns: []Column[*Content]{
		{Name: "OF", Of: func(c *Content) string { return c.Spec.Of }},
		{Name: "HASH", Of: func(c *Content) string { return c.Spec.Hash }},
		{Name: "KEYS", Of: func(c *Content) string { return dash(strings.Join(c.Spec.Keys, ",")) }},
		{Name: "AGE", Of: func(c *Content) string { return Age(c.Meta.CreatedAt) }},
	},
}

// Content is one version of a config or secret.
type Content Derived[ContentSpec, ContentStatus]

// ContentSpec is written by the API server when a config or secret changes. It is immutable.
type ContentSpec struct {
	Of          string              `json:"of" doc:"Config or secret of this version: config/web or secret/db. For retained values: retained/db or passwords/data."`
	Hash        string              `json:"hash" doc:"Identifier of the version. The hash of a secret reveals nothing about its values."`
	Keys        []string            `json:"keys,omitempty" doc:"Keys of the version."`
	KeyVersions []string            `json:"key_versions,omitempty" doc:"Version of each key, in the order of keys. It changes only with the value. That of a secret reveals nothing about it."`
	BinaryKeys  []string            `json:"binary_keys,omitempty" doc:"Keys with binary data."`
	Data        map[string]string   `json:"data,omitempty" doc:"Texts by key, and binary data as base64 text. Only for configs: the values of secrets are in no object."`
	Generate    map[string]Generate `json:"generate,omitempty" doc:"Keys of a secret with generated values, and how they were generated."`
	Size        Memory              `json:"size,omitempty" doc:"Size of the values of a secret, rounded up to 4Ki. It counts towards the quota."`
	Footprint   Footprint           `json:"footprint,omitzero" doc:"What the version takes on a node, in multiples of 4Ki."`
}

// DecodeData returns the stored values of a version with the bytes of binary ones in place of their base64.
func (s ContentSpec) DecodeData(stored map[string]string) (map[string]string, error) {
	values := map[string]string{}
	maps.Copy(values, stored)

	for _, key := range s.BinaryKeys {
		decoded, err := base64.StdEncoding.DecodeString(stored[key])
		if err != nil {
			return nil, fmt.Errorf("decode key %s: %w", key, err)
		}

		values[key] = string(decoded)
	}

	return values, nil
}

// SplitData returns the texts and the binary data among the values of the version.
func (s ContentSpec) SplitData(values map[string]string) (data, binary map[string]string) {
	if len(s.BinaryKeys) == 0 {
		return values, nil
	}

	data = maps.Clone(values)
	binary = map[string]string{}

	for _, k := range s.BinaryKeys {
		if v, exists := values[k]; exists {
			binary[k] = v
			delete(data, k)
		}
	}

	return data, binary
}

// Validate returns all violations.
func (s ContentSpec) Validate() error {
	var errs Errors
	if s.Of == "" {
		errs.Add("of", ErrRequired)
	}

	if s.Hash == "" {
		errs.Add("hash", ErrRequired)
	}

	return errs.Err()
}

// WithDefaults returns s, which has no defaults.
func (s ContentSpec) WithDefaults() ContentSpec { return s }

// ContentStatus is written by the API server.
type ContentStatus struct {
	DeletedAt time.Time     `json:"deleted_at,omitzero" doc:"When the config or secret was deleted while this was its current version. Apps and jobs that still reference it keep using this version."`
	Released  []ReleasedKey `json:"released,omitempty" doc:"Released keys of the secret at that time."`
}

// Prefixes of ContentSpec.Of.
const (
	configPrefix = "config/"
	secretPrefix = "secret/"
)

// maxContentPrefix is how many characters of config/web or secret/db fit into a name before a dash and a hash.
const maxContentPrefix = 63 - 1 - 16

// ContentName returns the name of the Content object for a version of config/web or secret/db.
func ContentName(of, hash string) string {
	const maxLength = 63

	name := strings.Replace(of, "/", "-", 1)
	suffix := "-" + hash

	return name[:min(len(name), maxLength-len(suffix))] + suffix
}

// ContentRef returns the reference of a config or secret given as config/web or secret/db.
func ContentRef(namespace, of string) Ref {
	kind, name, _ := strings.Cut(of, "/")
	if kind == "secret" {
		return Secrets.Ref(namespace, name)
	}

	return Configs.Ref(namespace, name)
}

// VersionOf returns the hash of the version that a config or secret declares. It is empty for nil and for
// other kinds.
func VersionOf(o Any) string {
	if o.IsNil() {
		return ""
	}

	switch v := o.(type) {
	case *Config:
		return v.Spec.Hash(configPrefix + v.Meta.Name)
	case *Secret:
		return v.Spec.Hash // stored, because the object does not have the values
	}

	return ""
}

// ContentUse is a reference of a pod template to a key of a config or secret.
type ContentUse struct {
	Of     string // config/web or secret/db
	Key    string // empty for a mount, which has all keys
	At     string // field with the reference, such as secrets.DATABASE_URL
	IsFile bool   // otherwise it must be text
	// Version is what the reference names: the version of its key, or the hash of a whole version. Without one, pods
	// follow the current version.
	Version string
}

// Noun returns the config or secret as messages name it, such as "secret db".
func (u ContentUse) Noun() string { return strings.Replace(u.Of, "/", " ", 1) }

// FindNamedUse returns the first use that names a version, or nil.
func FindNamedUse(uses []ContentUse) *ContentUse {
	if i := slices.IndexFunc(uses, func(u ContentUse) bool { return u.Version != "" }); i >= 0 {
		return &uses[i]
	}

	return nil
}

// UsesOf returns the references to one config or secret, such as config/web.
func (t PodTemplate) UsesOf(of string) []ContentUse {
	return slices.DeleteFunc(t.ContentUses(), func(u ContentUse) bool { return u.Of != of })
}

// FollowedUses returns the references to a config or secret such as config/web, if the pods get each of its
// versions. It returns none if the template names a version.
func (t PodTemplate) FollowedUses(of string) []ContentUse {
	if t.UsedContents()[of] {
		return nil
	}

	return t.UsesOf(of)
}

// UsedContents returns the configs and secrets of ContentUses, each with whether a reference names a version.
// It is much faster, because it needs neither an order nor field paths.
func (t PodTemplate) UsedContents() map[string]bool {
	isNamed := map[string]bool{}
	add := func(prefix, ref string) {
		if name, _, version := ContentKey(ref); ref != "" {
			isNamed[prefix+name] = isNamed[prefix+name] || version != ""
		}
	}

	add(secretPrefix, t.PullSecret)

	for _, c := range t.All() {
		for _, ref := range c.Secrets {
			add(secretPrefix, ref)
		}

		for _, ref := range c.Configs {
			add(configPrefix, ref)
		}

		for _, f := range c.Files {
			add(secretPrefix, f.Secret)
			add(configPrefix, f.Config)
		}

		for _, m := range c.Mounts {
			add(secretPrefix, m.Secret)
			add(configPrefix, m.Config)
		}
	}

	return isNamed
}

// validateVersions rejects references to different versions of one key, or of one mounted config or secret.
func (t PodTemplate) validateVersions() error {
	var errs Errors

	firstUses := map[[2]string]ContentUse{}

	for _, use := range t.ContentUses() {
		if use.Version == "" {
			continue
		}

		id := [2]string{use.Of, use.Key}
		if first, exists := firstUses[id]; !exists {
			firstUses[id] = use
		} else if use.Version != first.Version {
			errs.Addf(
				use.At,
				"names another version of %s than %s: a pod has only one version, so use the same in both",
				use.Noun(),
				first.At,
			)
		}
	}

	return errs.Err()
}

// ContentUses returns the references of a template to configs and secrets, in a fixed order.
func (t PodTemplate) ContentUses() []ContentUse {
	uses := t.appendContentUses(nil, "")

	for i, c := range t.Init {
		uses = c.Container().appendContentUses(uses, InitPath(i))
	}

	for _, name := range sortedKeys(t.Sidecars) {
		uses = t.Sidecars[name].appendContentUses(uses, "sidecars."+keyPath(name))
	}

	if t.PullSecret != "" {
		uses = append(uses,
			ContentUse{Of: secretPrefix + t.PullSecret, Key: "username", At: "pull_secret"},
			ContentUse{Of: secretPrefix + t.PullSecret, Key: "password", At: "pull_secret"},
		)
	}

	return uses
}

// ContentCandidate is a version of a config or secret that pods may use.
//
// Pods normally follow the declared version, which is the current one. There are three exceptions: the template names
// a version, a key of the secret is held, or the pods fall back to an earlier one because the declared version
// was deleted or lacks a key.
type ContentCandidate struct {
	Hash        string
	Keys        []string // sorted
	KeyVersions []string // in the order of Keys
	BinaryKeys  []string // the keys among them that cannot be used as text, sorted
	Footprint   Footprint
	// Declared reports that this is the current version of an existing config or secret, or stands in for it.
	Declared bool

	hasInstaller bool        // for one of the keys that the pods use
	wait         *SecretWait // why it stands in for the current version, or nil
}

// Candidate returns the version as one that pods may use.
func (s ContentSpec) Candidate() ContentCandidate {
	return ContentCandidate{
		Hash:        s.Hash,
		Keys:        s.Keys,
		KeyVersions: s.KeyVersions,
		BinaryKeys:  s.BinaryKeys,
		Footprint:   s.Footprint,
	}
}

// VersionOfKey returns the version of a key. For any other key, such as the empty one of a mount, it is the hash.
func (c ContentCandidate) VersionOfKey(key string) string {
	if i, exists := slices.BinarySearch(c.Keys, key); exists && i < len(c.KeyVersions) {
		return c.KeyVersions[i]
	}

	return c.Hash
}

// HasVersions reports whether this version has all the versions that uses name.
func (c ContentCandidate) HasVersions(uses ...ContentUse) bool {
	return !slices.ContainsFunc(uses, func(u ContentUse) bool {
		return u.Version != "" && u.Version != c.Hash && u.Version != c.VersionOfKey(u.Key)
	})
}

// Satisfies reports whether pods with the use can use the version.
func (c ContentCandidate) Satisfies(u ContentUse) bool {
	if u.Key == "" { // a mount takes whichever keys there are
		return true
	}

	_, exists := slices.BinarySearch(c.Keys, u.Key)
	_, isBinary := slices.BinarySearch(c.BinaryKeys, u.Key)

	return exists && (u.IsFile || !isBinary)
}

// ResolvedContents are the versions of configs and secrets for the pods of a template.
type ResolvedContents struct {
	Contents map[string]string // hash by config/name or secret/name
	// Followed has the entries of Contents that are the declared version, and not a named, held or earlier one.
	Followed map[string]string
	// Missing is the first missing config, secret or key that prevents pods from running. If all exist, it
	// reports that they exceed the budget of a pod, or the size of a variable.
	Missing *Cause
	// Outdated is the first config or secret that was deleted or lacks a needed key, while
	// pods can use an earlier version.
	Outdated *Cause
	// Released has the part of Contents that installers decide, see ReleasedKey.
	Released map[string]string
	// Waits has the secrets with a held key.
	Waits SecretWaits
}

// ResolveContents selects a version of each config and secret that a template references: the
// first candidate with the versions that the template names, or else the first one with all referenced keys.
// listCandidates gets the uses of one, and returns its versions in the order of preference: the declared one first.
func ResolveContents(t PodTemplate, listCandidates func([]ContentUse) []ContentCandidate) (r ResolvedContents) {
	footprints := map[string]Footprint{}

	for _, uses := range GroupUses(t.ContentUses()) {
		first := uses[0]
		candidates := listCandidates(uses)

		switch {
		case len(candidates) == 0 && strings.HasPrefix(first.Of, secretPrefix):
			message := DescribeMissingSecret(first.At) + "; create it, or correct the reference"
			r.Missing = cmp.Or(r.Missing, &Cause{Reason: ReasonMissingSecret, Message: message})
		case FindNamedUse(uses) != nil:
			r.resolveNamed(uses, candidates)
		default:
			r.resolveUnnamed(uses, candidates)
		}

		// Each case stores the selected hash in r.Contents, or sets r.Missing.
		for _, c := range candidates {
			if c.Hash == r.Contents[first.Of] {
				footprints[first.Of] = c.Footprint
			}
		}
	}

	if r.Missing != nil || len(footprints) == 0 {
		return r
	}

	if use := t.MeasureFiles(footprints); use.Excess() > 0 {
		r.Missing = &Cause{Reason: ReasonFilesTooLarge, Message: use.DescribeExcess()}
	}

	sizes := ValueSizes{}
	for of, footprint := range footprints {
		if len(footprint.LargeKeys) > 0 {
			sizes[of] = ContentSpec{Footprint: footprint}.MeasureKeys()
		}
	}

	if len(sizes) == 0 { // as for most pods, which controllers resolve at each reconcile
		return r
	}

	if large := t.FindLargeVariable(sizes); large != nil {
		r.Missing = &Cause{Reason: ReasonFilesTooLarge, Message: large.Message}
	}

	return r
}

// GroupUses returns the uses of each config and secret, in the order of their first uses.
func GroupUses(uses []ContentUse) (groups [][]ContentUse) {
	positions := map[string]int{}

	for _, use := range uses {
		i, isKnown := positions[use.Of]
		if !isKnown {
			i = len(groups)
			positions[use.Of] = i
			groups = append(groups, nil)
		}

		groups[i] = append(groups[i], use)
	}

	return groups
}

// resolveNamed selects the first candidate with the versions that a template names. uses are its references to one
// config or secret.
func (r *ResolvedContents) resolveNamed(uses []ContentUse, candidates []ContentCandidate) {
	// Each use narrows the choice, so the error is at the first one that no version has together with those before it.
	left := slices.Clone(candidates)
	for _, use := range uses {
		left = slices.DeleteFunc(left, func(c ContentCandidate) bool { return !c.HasVersions(use) })
		if len(left) == 0 && use.Version != "" {
			r.addMissing(use, "has no version "+use.Version, "apply its resource again")
			return
		}
	}

	chosen := slices.IndexFunc(left, func(c ContentCandidate) bool { return c.findUnsatisfied(uses) == nil })
	if chosen < 0 {
		use := *left[0].findUnsatisfied(uses)
		problem, fix := left[0].explainUnsatisfied(use)
		r.addMissing(use, "in version "+left[0].Hash+" "+problem, fix)

		return
	}

	r.choose(uses[0].Of, left[chosen])
}

// choose records the version of a config or secret that pods get.
func (r *ResolvedContents) choose(of string, version ContentCandidate) {
	putEntry(&r.Contents, of, version.Hash)

	if version.hasInstaller {
		putEntry(&r.Released, of, version.Hash)
	}

	if version.wait != nil {
		putEntry(&r.Waits, of, *version.wait)
	}
}

// addMissing records why pods cannot run, unless there is an earlier reason.
func (r *ResolvedContents) addMissing(use ContentUse, problem, fix string) {
	message := fmt.Sprintf("%s %s; %s, or correct %s", use.Noun(), problem, fix, use.At)
	r.Missing = cmp.Or(r.Missing, &Cause{Reason: missingReason(use.Of), Message: message})
}

// putEntry sets an entry of a map that may be nil.
func putEntry[M ~map[string]V, V any](m *M, key string, value V) {
	if *m == nil {
		*m = M{}
	}

	(*m)[key] = value
}

// resolveUnnamed selects the first candidate that satisfies all uses of a config or secret. It is for a template that
// names no version.
func (r *ResolvedContents) resolveUnnamed(uses []ContentUse, candidates []ContentCandidate) {
	isUsable := func(c ContentCandidate) bool { return c.findUnsatisfied(uses) == nil }

	// The first candidate is the declared version, if the config or secret exists.
	chosen := slices.IndexFunc(candidates, isUsable)
	if chosen < 0 {
		r.addMissing(explainUnusable(uses, candidates))
		return
	}

	of, version := uses[0].Of, candidates[chosen]
	r.choose(of, version)

	if version.Declared && version.wait == nil {
		putEntry(&r.Followed, of, version.Hash)
	}

	if version.Declared {
		return
	}

	// The pods can run, but only with an earlier version. Outdated tells the user why.
	use, problem, fix := explainUnusable(uses, candidates)
	used := "an earlier version"
	if !candidates[0].Declared { // the config or secret was deleted
		used = "its last version"
		fix = "create it again"
	}

	message := fmt.Sprintf("%s %s: pods use %s; %s, or correct %s", use.Noun(), problem, used, fix, use.At)
	r.Outdated = cmp.Or(r.Outdated, &Cause{Reason: ReasonPreviousVersion, Message: message})
}

// findUnsatisfied returns the first use of the config or secret that the version does not satisfy, or nil.
func (c ContentCandidate) findUnsatisfied(uses []ContentUse) *ContentUse {
	for i, use := range uses {
		if !c.Satisfies(use) {
			return &uses[i]
		}
	}

	return nil
}

// explainUnusable returns why pods cannot use the declared version of a config or secret, and the use that
// fails. The declared version, if there is one, is the first candidate and must not satisfy all uses.
func explainUnusable(uses []ContentUse, candidates []ContentCandidate) (use ContentUse, problem, fix string) {
	if len(candidates) == 0 || !candidates[0].Declared {
		return uses[0], "does not exist", "create it"
	}

	use = *candidates[0].findUnsatisfied(uses)
	problem, fix = candidates[0].explainUnsatisfied(use)

	return use, problem, fix
}

// explainUnsatisfied returns why the version does not satisfy a use.
func (c ContentCandidate) explainUnsatisfied(use ContentUse) (problem, fix string) {
	if slices.Contains(c.BinaryKeys, use.Key) {
		return "has binary data in key " + use.Key + ", which can only be used in files", "declare the key in data"
	}

	// The key may be the value, as in "db/${var.token}". Those of a pull secret are fixed.
	if strings.HasPrefix(use.Of, secretPrefix) && use.At != "pull_secret" {
		return "has no such key", "add the key"
	}

	return "has no key " + use.Key, "add the key"
}

func missingReason(of string) Reason {
	if strings.HasPrefix(of, secretPrefix) {
		return ReasonMissingSecret
	}

	return ReasonMissingConfig
}

// appendContentUses appends the references of the container with the given field path.
func (c Container) appendContentUses(uses []ContentUse, at string) []ContentUse {
	add := func(prefix, ref, field, element string) {
		name, key, version := ContentKey(ref)
		uses = append(uses, ContentUse{
			Of:      prefix + name,
			Key:     key,
			At:      join(at, FieldPath(field, element)),
			IsFile:  field == "files" || field == "mounts",
			Version: version,
		})
	}

	uses = slices.Grow(uses, len(c.Secrets)+len(c.Configs)+len(c.Files)+len(c.Mounts))

	for _, variable := range sortedKeys(c.Secrets) {
		add(secretPrefix, c.Secrets[variable], "secrets", variable)
	}

	for _, variable := range sortedKeys(c.Configs) {
		add(configPrefix, c.Configs[variable], "configs", variable)
	}

	for _, target := range sortedKeys(c.Files) {
		switch file := c.Files[target]; {
		case file.Secret != "":
			add(secretPrefix, file.Secret, "files", target)
		case file.Config != "":
			add(configPrefix, file.Config, "files", target)
		}
	}

	for _, target := range sortedKeys(c.Mounts) {
		m := c.Mounts[target]
		if m.Secret != "" {
			add(secretPrefix, m.Secret, "mounts", target)
		}

		if m.Config != "" {
			add(configPrefix, m.Config, "mounts", target)
		}
	}

	return uses
}
