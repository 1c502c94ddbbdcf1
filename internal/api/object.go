// Package api defines every kind of object, its defaults and its validation, and the requests
// and responses of the API. HCL attributes, JSON fields, CLI columns and log keys use the
// names declared here.
//
// A spec is stored exactly as its author declared it. Effective is the spec with all defaults,
// computed when the spec is written. Status is written only by the system. The package imports
// only the standard library and the parser of schedules.
//
// Generic code takes the object's pointer as its only type parameter (Any). With a spec and a status type, the compiler
// made a copy for each kind, and builds took twice as long.
package api

import (
	"crypto/rand"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// Ref identifies an object. It is comparable, and prints as kind/namespace/name.
type Ref struct {
	Kind      string `json:"kind,omitempty" doc:"Kind of the object, such as App."`
	Namespace string `json:"namespace,omitempty" doc:"Namespace of the object. Empty for cluster-scoped kinds."`
	Name      string `json:"name" doc:"Name of the object."`
}

func (r Ref) String() string {
	if r.Namespace == "" {
		return strings.ToLower(r.Kind) + "/" + r.Name
	}

	return strings.ToLower(r.Kind) + "/" + r.Namespace + "/" + r.Name
}

// ResourceType returns the type of the Terraform resource for a kind: clusterd_node_pool for NodePool.
func ResourceType(kind string) string {
	name := "clusterd"
	for _, c := range kind {
		if unicode.IsUpper(c) {
			name += "_"
		}

		name += string(unicode.ToLower(c))
	}

	return name
}

// Meta is the metadata of an object.
type Meta struct {
	Name       string            `json:"name" doc:"Name, unique for the kind within its namespace: lower-case letters, digits and dashes, at most 63."`
	Namespace  string            `json:"namespace,omitempty" doc:"Namespace of the object. Empty for cluster-scoped kinds."`
	UID        string            `json:"uid,omitempty" readOnly:"true" doc:"Unique ID of the object. An object that is created again with the same name gets another one."`
	Labels     map[string]string `json:"labels,omitempty" doc:"Key/value pairs by which objects can be selected."`
	Owner      *Ref              `json:"owner,omitempty" doc:"Object for which this one was created."`
	Revision   int64             `json:"revision,omitempty" readOnly:"true" doc:"Store revision of the last change to any part of the object."`
	Generation int64             `json:"generation,omitempty" readOnly:"true" doc:"Number of the current version of the spec, starting with 1."`
	CreatedAt  time.Time         `json:"created_at,omitzero" readOnly:"true" doc:"When the object was created."`
	DeletedAt  *time.Time        `json:"deleted_at,omitempty" readOnly:"true" doc:"When the deletion was requested. A controller completes it."`
	WrittenBy  string            `json:"written_by,omitempty" readOnly:"true" doc:"User or node that last changed the spec."`
	WrittenAt  time.Time         `json:"written_at,omitzero" readOnly:"true" doc:"When the spec was last changed."`
	EditedAt   time.Time         `json:"edited_at,omitzero" readOnly:"true" doc:"When a user last updated the object with another program than the Terraform provider."`
	Origin     *Origin           `json:"origin,omitempty" readOnly:"true" doc:"Run that last changed the spec. Missing if the client sent none."`
	WriteID    string            `json:"write_id,omitempty" readOnly:"true" doc:"Idempotency key of the last write. A repeated write with the same key returns the first result."`
	Claim      Claim             `json:"claim,omitempty" readOnly:"true" doc:"Identifies the resource that manages the object. Writes with another claim fail, and deletes have no effect."`

	ClaimedFrom string `json:"claimed_from,omitempty" readOnly:"true" doc:"Hashes of the backend or directory, the workspace and the provider block with which Terraform last wrote the object. Objects with the same value are probably in the same state."`

	RestoredRollout int64 `json:"restored_rollout,omitempty" readOnly:"true" doc:"Only for an app or job: number of the entry in its history whose spec the last change has restored."`

	Undone []UndoneImage `json:"undone,omitempty" readOnly:"true" doc:"Only for an app or job: images that a user has undone, newest first. A Terraform plan that brings one back fails."`

	VolumeChecks []VolumeCheck `json:"volume_checks,omitempty" readOnly:"true" doc:"Only for an app or its pod: checks that the servers leave to the node, because they could not read an image."`

	PullSecretUID string `json:"pull_secret_uid,omitempty" readOnly:"true" doc:"Only for a pod with the default pull secret of its namespace: UID of that secret. The pod may use the images that nodes have pulled with any version of it."`

	UnprotectedUntil time.Time `json:"unprotected_until,omitzero" readOnly:"true" doc:"Until when the object can be deleted despite its deletion_protection."`

	Unknown *UnknownField `json:"unknown,omitempty" readOnly:"true" doc:"Never set by a server. A program sets it in its own copy if it does not know a field of the spec."`
}

// UnprotectedFor is how long a user lifts the protection of an object with one request.
const UnprotectedFor = time.Hour

// IsUnprotected reports whether a user has lifted the protection of the object.
func (m *Meta) IsUnprotected(now time.Time) bool { return now.Before(m.UnprotectedUntil) }

// Now returns the current time in the precision of stored objects, so that it compares equal
// after it was stored.
func Now() time.Time { return clock.Now().UTC().Truncate(time.Millisecond) }

// FormatID returns the ID of the object in Terraform: NAMESPACE/NAME, or NAME for one without a namespace.
func (m *Meta) FormatID() string { return strings.TrimPrefix(m.Namespace+"/"+m.Name, "/") }

// IsDeleting reports whether the deletion of the object was requested.
func (m *Meta) IsDeleting() bool { return m.DeletedAt != nil }

// IsDeletionCancelled reports whether a deletion was cancelled. marked is the object's metadata from when it was being
// deleted. The result is false if m is older than marked, for example because it is from a cache.
func (m *Meta) IsDeletionCancelled(marked *Meta) bool {
	return m.UID == marked.UID && !m.IsDeleting() && m.Revision > marked.Revision
}

// Spec is the part of an object that its author declares.
type Spec[S any] interface {
	// Validate returns all violations as Errors, with field paths below "spec".
	Validate() error
	// WithDefaults returns the spec with its defaults.
	WithDefaults() S
}

// Declared is an object that users write, such as an app.
type Declared[S Spec[S], T any] = Object[S, S, T]

// Derived is an object that the system writes, such as a pod. It has no effective spec.
type Derived[S Spec[S], T any] = Object[S, None, T]

// None is the effective spec of a Derived object.
type None struct{}

// Object is an object with its declared state, the declared state with defaults, and its
// current state.
type Object[S Spec[S], E, T any] struct {
	Kind string `json:"kind,omitempty"`
	Meta Meta   `json:"meta"`
	Spec S      `json:"spec"`
	// Effective is Spec with its defaults.
	Effective E `json:"effective,omitzero" readOnly:"true"`
	Status    T `json:"status,omitzero" readOnly:"true"`
}

// Any is a pointer to an object of any kind, such as *App. `make generate` writes its methods for each kind: as
// methods of Object, they were compiled again in each importing package.
type Any interface {
	Ref() Ref
	GetMeta() *Meta
	// GetSpec returns a pointer to the spec.
	GetSpec() any
	// GetEffective returns a pointer to the spec with defaults, or a *None for a Derived object.
	GetEffective() any
	// GetStatus returns a pointer to the status.
	GetStatus() any
	// WithKind returns a shallow copy with the name of its kind.
	WithKind(name string) Any
	IsNil() bool

	setKind(name string)
	checkSpec() error
}

// Scope is whether objects of a kind are in a namespace.
type Scope int

const (
	Namespaced Scope = iota + 1
	Cluster
)

// Kind describes a kind of object, such as Kind[*App]. Go compiles its methods again in each package that uses a
// kind, so the longer ones call plain functions.
type Kind[O Any] struct {
	Name    string // "App"
	Plural  string // "apps"
	Aliases []string
	Doc     string
	Scope   Scope
	// OnlyName is the name of the only object, for kinds of which a cluster has at most one.
	OnlyName string
	// Derived kinds are written by the system, not by users. They have no effective spec.
	Derived bool
	// TwoStep kinds are marked by DELETE. A controller removes them later.
	TwoStep bool
	// Parts are the keys of the status that have an own writer and sub-path.
	Parts []string
	// Indexes are filters for list and watch, in addition to labels.
	Indexes map[string]func(O) string
	// Columns are the columns of the CLI's table, after NAMESPACE and NAME.
	Columns []Column[O]
}

// Column is a column of the CLI's table.
type Column[O Any] struct {
	Name string
	Wide bool // shown only with -o wide
	Of   func(O) string
}

// Ref returns the reference of an object of the kind.
func (k *Kind[O]) Ref(namespace, name string) Ref { return Ref{k.Name, namespace, name} }

// Info describes a kind without type parameters.
type Info struct {
	Name    string
	Plural  string
	Doc     string
	Aliases []string
	Scope   Scope
	Derived bool
	TwoStep bool
	Parts   []string
	Indexes []string
	Object  reflect.Type // such as App
	Spec    reflect.Type
	Status  reflect.Type
}

// HasProtection reports whether objects of the kind can have deletion_protection.
func (i Info) HasProtection() bool {
	_, ok := i.Spec.FieldByName("DeletionProtection")
	return ok
}

// HasDeletionProtection reports whether the effective spec of an object has deletion_protection = true.
func HasDeletionProtection(o Any) bool {
	field := reflect.ValueOf(o.GetEffective()).Elem().FieldByName("DeletionProtection")
	return field.IsValid() && Deref(field.Interface().(*bool))
}

// AnyKind is a Kind of any object type, for tables of all kinds.
type AnyKind interface {
	Info() Info
	// New returns an empty object.
	New() Any
	// Check validates the metadata and spec of an object.
	Check(Any) error
	// Bounds returns the limits of the maps and lists in a spec.
	Bounds() Bounds
	// Default sets the effective spec of an object of a declared kind.
	Default(Any)
	// Index returns the value of an index for an object, such as the node of a pod.
	Index(name string, o Any) string
	// Header returns the names of the CLI columns, and Row their values for an object.
	Header(wide bool) []string
	Row(o Any, wide bool) []string
}

// Info returns the description of k without type parameters.
func (k *Kind[O]) Info() Info {
	info := Info{
		Name:    k.Name,
		Plural:  k.Plural,
		Doc:     k.Doc,
		Aliases: k.Aliases,
		Scope:   k.Scope,
		Derived: k.Derived,
		TwoStep: k.TwoStep,
		Parts:   k.Parts,
	}
	info.addTypes(reflect.TypeFor[O](), k.Indexes)

	return info
}

// addTypes sets the fields that depend on O. pointer is O, and indexes is Kind.Indexes.
func (i *Info) addTypes(pointer reflect.Type, indexes any) {
	i.Object = pointer.Elem()
	spec, _ := i.Object.FieldByName("Spec")
	status, _ := i.Object.FieldByName("Status")
	i.Spec, i.Status = spec.Type, status.Type

	for _, name := range reflect.ValueOf(indexes).MapKeys() {
		i.Indexes = append(i.Indexes, name.String())
	}

	slices.Sort(i.Indexes)
}

// New returns an empty object of the kind.
func (k *Kind[O]) New() Any { return k.Make() }

// Make returns an empty object of the kind with its type.
func (k *Kind[O]) Make() O {
	o := reflect.New(reflect.TypeFor[O]().Elem()).Interface().(O)
	o.setKind(k.Name)

	return o
}

// Check validates the metadata and spec of an object.
func (k *Kind[O]) Check(o Any) error { return checkObject(o, k.Name, k.OnlyName, k.Scope, k.Bounds()) }

func checkObject(o Any, kind, onlyName string, scope Scope, bounds Bounds) error {
	m := o.GetMeta()

	// The bounds come first, because they limit the cost of all other checks.
	extent := Measure(o.GetSpec())

	errs := bounds.Check("spec", extent)
	if errs == nil && bounds != derivedBounds {
		errs = checkSpecSize(o.GetSpec(), extent)
	}

	errs = append(errs, bounds.Check("meta.labels", Measure(m.Labels))...)
	if errs != nil {
		return errs
	}

	if onlyName != "" && m.Name != onlyName {
		errs.Addf("meta.name", "must be %q, got %q: a cluster has only one %s",
			onlyName, m.Name, strings.ToLower(kind))
	} else {
		errs.Add("meta.name", CheckName(m.Name))
	}

	if scope == Namespaced {
		errs.Add("meta.namespace", CheckName(m.Namespace))
	} else if m.Namespace != "" {
		errs.Addf("meta.namespace", "must be empty: %s objects are cluster-scoped", kind)
	}

	errs.Add("meta.labels", checkLabels(m.Labels))
	errs.Add("spec", o.checkSpec())

	return errs.Err()
}

// Default sets the effective spec of an object of a declared kind.
func (k *Kind[O]) Default(o Any) {
	if declared, ok := o.(interface{ setEffective() }); ok {
		declared.setEffective()
	}
}

// Index returns the value of an index for an object.
func (k *Kind[O]) Index(name string, o Any) string {
	if f := k.Indexes[name]; f != nil {
		return f(o.(O))
	}

	return ""
}

// Header returns the names of the CLI columns.
func (k *Kind[O]) Header(wide bool) []string {
	var out []string
	for _, c := range k.Columns {
		if wide || !c.Wide {
			out = append(out, c.Name)
		}
	}

	return out
}

// Row returns the values of the CLI columns for an object.
func (k *Kind[O]) Row(o Any, wide bool) []string {
	var out []string
	for _, c := range k.Columns {
		if wide || !c.Wide {
			out = append(out, c.Of(o.(O)))
		}
	}

	return out
}

// List is the response to a list request.
type List[O Any] struct {
	Items    []O    `json:"items" doc:"Objects of this page."`
	Revision int64  `json:"revision" doc:"Store revision of the list. A watch from this revision misses no change."`
	Continue string `json:"continue,omitempty" doc:"Value of the parameter continue for the next page. Empty on the last page."`
}

// EventType is the type of a line of a watch.
type EventType string

const (
	EventPut      EventType = "put"
	EventDelete   EventType = "delete"   // Object is the last state of the deleted object
	EventBookmark EventType = "bookmark" // all changes up to Revision have been sent
	EventError    EventType = "error"    // the stream ends because of Error
)

// WatchEvent is one line of a watch.
type WatchEvent[O Any] struct {
	Type     EventType `json:"type" doc:"put: the object was created or changed. delete: it was deleted. bookmark: all changes up to revision have been sent. error: the watch ends."`
	Revision int64     `json:"revision" doc:"Store revision of the change."`
	Object   O         `json:"object,omitempty" doc:"The object after the change, or before its deletion."`
	Error    *Error    `json:"error,omitempty" doc:"Why the watch ended."`
}

// ResumeFrom returns the revision from which to watch again if the watch breaks after this
// event. All earlier changes have been received. A transaction may change many objects at one
// revision, so only a bookmark shows that a revision is complete.
func (e WatchEvent[O]) ResumeFrom() int64 {
	if e.Type == EventBookmark {
		return e.Revision
	}

	return e.Revision - 1
}

// ChangeSet has whole transactions, which lead from one revision of the store to a later one. It never leaves the
// process of a server.
type ChangeSet struct {
	Revision   int64
	Writes     []ObjectWrite
	IsComplete bool // Writes has all objects that exist, instead of the changed ones
}

// ObjectWrite is the state of an object after a transaction.
type ObjectWrite struct {
	Ref      Ref
	Revision int64
	Object   Any // shared; nil if it was deleted
}

// NewUID returns a unique ID for a new object.
func NewUID() string { return strings.ToLower(rand.Text()) }
