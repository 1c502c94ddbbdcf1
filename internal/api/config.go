package api

import (
	"cmp"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Configs are texts and binary data that containers get as environment variables or files.
var Configs = &Kind[*Config]{
	Name:    "Config",
	Plural:  "configs",
	Aliases: []string{"config", "cfg"},
	Scope:   Namespaced,
	Doc:     "Texts for containers, by key. Containers get them as environment variables (configs) or files (files). A change rolls out the apps that use the config. If that rollout fails, they get the previous texts back.",
	Columns: []Column[*Config]{
		{Name: "KEYS", Of: func(c *Config) string { return dash(strings.Join(c.Effective.Keys(), ",")) }},
		{Name: "HASH", Of: func(c *Config) string { return dash(c.Status.Hash) }},
		{Name: "USED BY", Of: func(c *Config) string { return dash(strings.Join(c.Status.UsedBy, ",")) }},
		{Name: "AGE", Of: func(c *Config) string { return Age(c.Meta.CreatedAt) }},
		{Name: "MESSAGE", Wide: true, Of: func(c *Config) string { return c.Status.Message }},
	},
}

// Config is a set of texts for containers.
type Config = Declared[ConfigSpec, VersionedStatus]

// ConfigSpec declares a config.
type ConfigSpec struct {
	Data       map[string]string `json:"data,omitempty" doc:"Texts by key, such as log_level or nginx.conf. At most 512 KiB in total, including binary_data."`
	BinaryData map[string]string `json:"binary_data,omitempty" doc:"Binary data by key, as base64 text, such as filebase64(\"trust.jks\"). Containers get the decoded bytes, and only as files."`
}

// Keys returns the sorted keys of the texts and the binary data.
func (s ConfigSpec) Keys() []string {
	return slices.Sorted(maps.Keys(MergeData(s.Data, s.BinaryData)))
}

// Hash returns the version of a config such as config/web with this spec.
func (s ConfigSpec) Hash(of string) string {
	hashed := map[string]any{}
	if len(s.BinaryData) > 0 {
		hashed["binary_data"] = s.BinaryData
	}

	if len(s.Data) > 0 || len(s.BinaryData) == 0 {
		hashed[of] = s.Data
	}

	b, err := json.Marshal(hashed)
	if err != nil {
		panic(err) // maps of strings can be marshaled
	}

	sum := sha256.Sum256(b)

	return hex.EncodeToString(sum[:8])
}

// Content returns the version of a config such as config/web with this spec.
func (s ConfigSpec) Content(of string) ContentSpec {
	return ContentSpec{
		Of:         of,
		Hash:       s.Hash(of),
		Keys:       s.Keys(),
		BinaryKeys: sortedKeys(s.BinaryData),
		Data:       MergeData(s.Data, s.BinaryData),
	}
}

// MergeData returns one map with texts and binary data. ContentSpec.SplitData reverses it.
func MergeData(data, binary map[string]string) map[string]string {
	if len(binary) == 0 {
		return data
	}

	all := maps.Clone(binary)
	maps.Copy(all, data)

	return all
}

// VersionedStatus is the status of a config or secret, written by the content controller.
type VersionedStatus struct {
	Hash       string   `json:"hash,omitempty" doc:"Version that apps get."`
	Keys       []string `json:"keys,omitempty" doc:"Keys of that version."`
	BinaryKeys []string `json:"binary_keys,omitempty" doc:"Keys with binary data, which containers can only use in files."`
	UsedBy     []string `json:"used_by,omitempty" doc:"Apps, jobs and routes that use it, such as app/web."`
	Reason     Reason   `json:"reason,omitempty" doc:"Why apps do not get the last declared version. rolled_back: its rollout failed."`
	Message    string   `json:"message,omitempty" doc:"The reason for people."`
}

// Maximum size in bytes, and maximum number of keys, of a config or secret.
const (
	MaxContent     = 512 << 10
	MaxContentKeys = 1000
)

// Validate returns all violations.
func (s ConfigSpec) Validate() error {
	var errs Errors
	if len(s.Data)+len(s.BinaryData) == 0 {
		errs.Addf("data", "must have at least one key, unless binary_data has one")
	}

	errs.Add("", checkData(s.Data, s.BinaryData))

	return errs.Err()
}

// checkData checks the keys and sizes of the fields data and binary_data. Its errors do not contain
// values, which may be secret.
func checkData(data, binary map[string]string) error {
	var errs Errors
	size := 0
	for _, k := range sortedKeys(data) {
		at := join("data", keyPath(k))
		errs.Add(at, checkKey(k))

		size += len(k) + len(data[k])
		if strings.ContainsRune(data[k], 0) {
			errs.Addf(
				at,
				"contains a NUL byte, which environment variables and text cannot have: move the key to binary_data, which takes base64 text such as from filebase64",
			)
		}
	}

	for _, k := range sortedKeys(binary) {
		at := join("binary_data", keyPath(k))
		errs.Add(at, checkKey(k))

		decoded, err := base64.StdEncoding.DecodeString(binary[k])
		if position, ok := errors.AsType[base64.CorruptInputError](err); ok {
			errs.Addf(at,
				"must be base64 text, such as from filebase64, but is invalid at byte %d: use data for other text",
				int64(position))
		}

		size += len(k) + len(decoded)
		if _, dup := data[k]; dup {
			errs.Addf(at, "data also has this key: remove one of them")
		}
	}

	if size > MaxContent {
		errs.Addf("data", "total size must be at most %d bytes, got %d", MaxContent, size)
	}

	if n := len(data) + len(binary); n > MaxContentKeys {
		errs.Addf("data", "must have at most %d keys, got %d", MaxContentKeys, n)
	}

	return errs.Err()
}

func checkKey(k string) error {
	if !contentRE.MatchString("x/" + k) {
		return fmt.Errorf("key must be 1 to 253 letters, digits, dots, dashes and underscores")
	}

	return nil
}

// WithDefaults returns s, which has no defaults.
func (s ConfigSpec) WithDefaults() ConfigSpec { return s }

// Contents are the versions of configs and secrets.
var Contents = &Kind[*Content]{
	Name:    "Content",
	Plural:  "contents",
	Aliases: []string{"content"},
	Scope:   Namespaced,
	Derived: true,
	Doc:     "One version of a config or secret. The cluster keeps it while it is the current version, in use, or needed for a rollback.",
	Indexes: map[string]func(*Content) string{"of": func(c *Content) string { return c.Spec.Of }},
	Columns: []Column[*Content]{
		{Name: "OF", Of: func(c *Content) string { return c.Spec.Of }},
		{Name: "HASH", Of: func(c *Content) string { return c.Spec.Hash }},
		{Name: "KEYS", Of: func(c *Content) string { return dash(strings.Join(c.Spec.Keys, ",")) }},
		{Name: "AGE", Of: func(c *Content) string { return Age(c.Meta.CreatedAt) }},
	},
}

// Content is one version of a config or secret.
type Content = Derived[ContentSpec, ContentStatus]

// ContentSpec is written by the API server when a config or secret changes. It is immutable.
type ContentSpec struct {
	Of         string              `json:"of" doc:"Config or secret of this version: config/web or secret/db."`
	Hash       string              `json:"hash" doc:"Identifier of the version. The hash of a secret reveals nothing about its values."`
	Keys       []string            `json:"keys,omitempty" doc:"Keys of the version."`
	BinaryKeys []string            `json:"binary_keys,omitempty" doc:"Keys with binary data."`
	Data       map[string]string   `json:"data,omitempty" doc:"Texts by key, and binary data as base64 text. Only for configs: the values of secrets are in no object."`
	Generate   map[string]Generate `json:"generate,omitempty" doc:"Keys of a secret with generated values, and how they were generated."`
}

// SplitData returns the texts and the binary data among the values of the version.
func (s ContentSpec) SplitData(values map[string]string) (data, binary map[string]string) {
	if len(s.BinaryKeys) == 0 {
		return values, nil
	}

	data = map[string]string{}
	binary = map[string]string{}
	for k, v := range values {
		if slices.Contains(s.BinaryKeys, k) {
			binary[k] = v
		} else {
			data[k] = v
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
	// DeletedAt is when the config or secret was deleted while this was its current version.
	// Apps and jobs that still reference it keep using this version.
	DeletedAt time.Time `json:"deleted_at,omitzero" doc:"When the config or secret was deleted while this was its current version. Apps and jobs that still reference it keep using this version."`
}

// ContentName returns the name of the Content object for a version of config/web or secret/db.
func ContentName(of, hash string) string {
	name := strings.Replace(of, "/", "-", 1)
	return name[:min(len(name), 62-len(hash))] + "-" + hash
}

// ContentRef returns the reference of a config or secret given as config/web or secret/db.
func ContentRef(namespace, of string) Ref {
	kind, name, _ := strings.Cut(of, "/")
	if kind == "secret" {
		return Secrets.Ref(namespace, name)
	}

	return Configs.Ref(namespace, name)
}

// ContentUse is a reference of a pod template to a key of a config or secret.
type ContentUse struct {
	Of     string // config/web or secret/db
	Key    string
	At     string // field with the reference, such as secrets.DATABASE_URL
	IsFile bool   // otherwise it must be text
}

// Noun returns the config or secret as messages name it, such as "secret db".
func (u ContentUse) Noun() string { return strings.Replace(u.Of, "/", " ", 1) }

// ContentUses returns the references of a template to configs and secrets, in a fixed order.
func (t PodTemplate) ContentUses() (uses []ContentUse) {
	add := func(kind, ref, at string, isFile bool) {
		name, key := ContentKey(ref)
		uses = append(uses, ContentUse{kind + "/" + name, key, at, isFile})
	}
	of := func(at string, c Container) {
		for _, k := range sortedKeys(c.Secrets) {
			add("secret", c.Secrets[k], join(at, join("secrets", keyPath(k))), false)
		}

		for _, k := range sortedKeys(c.Configs) {
			add("config", c.Configs[k], join(at, join("configs", keyPath(k))), false)
		}

		for _, p := range sortedKeys(c.Files) {
			switch f, at := c.Files[p], join(at, join("files", keyPath(p))); {
			case f.Secret != "":
				add("secret", f.Secret, at, true)
			case f.Config != "":
				add("config", f.Config, at, true)
			}
		}
	}
	of("", t.Container)

	for _, name := range sortedKeys(t.Init) {
		of("init."+name, Container(t.Init[name]))
	}

	for _, name := range sortedKeys(t.Sidecars) {
		of("sidecars."+name, t.Sidecars[name])
	}

	if t.PullAuth != "" {
		add("secret", t.PullAuth+"/username", "pull_auth", false)
		add("secret", t.PullAuth+"/password", "pull_auth", false)
	}

	return uses
}

// ContentCandidate is a version of a config or secret that pods may use.
type ContentCandidate struct {
	Hash       string
	Keys       []string
	BinaryKeys []string // the keys among them that cannot be used as text
	// Declared reports that this is the current version of an existing config or secret.
	Declared bool
}

// Candidate returns the version as one that pods may use.
func (s ContentSpec) Candidate() ContentCandidate {
	return ContentCandidate{Hash: s.Hash, Keys: s.Keys, BinaryKeys: s.BinaryKeys}
}

// ResolvedContents are the versions of configs and secrets for the pods of a template.
type ResolvedContents struct {
	Contents map[string]string // hash by config/name or secret/name
	// Undeclared has the keys of Contents whose version is not the declared one.
	Undeclared map[string]bool
	// Missing is the first missing config, secret or key that prevents pods from running.
	Missing *Cause
	// Outdated is the first config or secret that was deleted or lacks a needed key, while
	// pods can use an earlier version.
	Outdated *Cause
}

// Satisfies reports whether pods with the use can use the version.
func (c ContentCandidate) Satisfies(u ContentUse) bool {
	return slices.Contains(c.Keys, u.Key) && (u.IsFile || !slices.Contains(c.BinaryKeys, u.Key))
}

// ResolveContents selects a version of each config and secret that a template references: the
// first candidate with all referenced keys.
func ResolveContents(t PodTemplate, candidates func(of string) []ContentCandidate) (r ResolvedContents) {
	uses := t.ContentUses()
	for i, u := range uses {
		if slices.ContainsFunc(uses[:i], func(earlier ContentUse) bool { return earlier.Of == u.Of }) {
			continue
		}

		found := candidates(u.Of)
		lacking := func(c ContentCandidate) int {
			return slices.IndexFunc(uses, func(other ContentUse) bool {
				return other.Of == u.Of && !c.Satisfies(other)
			})
		}
		blamed := u

		problem := "does not exist"
		fix := "create it"
		exists := len(found) > 0 && found[0].Declared
		if exists {
			if at := lacking(found[0]); at >= 0 {
				blamed = uses[at]
				problem = "has no key " + blamed.Key
				fix = "add the key"
				if slices.Contains(found[0].BinaryKeys, blamed.Key) {
					problem = "has binary data in key " + blamed.Key + ", which can only be used in files"
					fix = "declare the key in data"
				}
			}
		}

		chosen := slices.IndexFunc(found, func(c ContentCandidate) bool { return lacking(c) < 0 })
		if chosen < 0 {
			r.Missing = cmp.Or(r.Missing, &Cause{
				Reason:  missingReason(u.Of),
				Message: fmt.Sprintf("%s %s; %s, or correct %s", blamed.Noun(), problem, fix, blamed.At),
			})
			continue
		}

		if r.Contents == nil {
			r.Contents = map[string]string{}
		}

		r.Contents[u.Of] = found[chosen].Hash
		if !found[chosen].Declared {
			if r.Undeclared == nil {
				r.Undeclared = map[string]bool{}
			}

			r.Undeclared[u.Of] = true

			used := "an earlier version"
			if !exists {
				used = "its last version"
				fix = "create it again"
			}

			message := fmt.Sprintf("%s %s: pods use %s; %s, or correct %s",
				blamed.Noun(), problem, used, fix, blamed.At)
			r.Outdated = cmp.Or(r.Outdated, &Cause{Reason: PreviousVersion, Message: message})
		}
	}

	return r
}

func missingReason(of string) Reason {
	if strings.HasPrefix(of, "secret/") {
		return MissingSecret
	}

	return MissingConfig
}
