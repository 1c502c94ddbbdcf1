package reconcile

import (
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// index finds the objects of one kind by their values.
type index struct {
	id     int    // unique among all kinds
	name   string // in the Indexes of the kind; "" for the index of all objects, and for those of NewIndex
	values func(api.Any) []string
}

// indexes has the indexes that each snapshot maintains. The first of a kind has all its objects, under the value "".
// The table changes only while the program is initialized, so it needs no lock.
var indexes = indexAllKinds()

// indexTable has indexes by the name of their kind.
type indexTable map[string][]index

func indexAllKinds() indexTable {
	table := indexTable{}
	for _, k := range api.Kinds {
		info := k.Info()
		table.add(info.Name, "", func(api.Any) []string { return []string{""} })

		for _, name := range info.Indexes {
			table.add(info.Name, name, func(o api.Any) []string {
				if value := k.Index(name, o); value != "" {
					return []string{value}
				}

				return nil
			})
		}
	}

	return table
}

func (t indexTable) add(kind, name string, values func(api.Any) []string) (id int) {
	// The ID is the number of indexes so far, of all kinds, because a snapshot keeps them in one tree.
	for _, ofKind := range t {
		id += len(ofKind)
	}

	t[kind] = append(t[kind], index{id: id, name: name, values: values})

	return id
}

// findIndex panics for an unknown index, which would otherwise look like one without objects. The name "" finds the
// index of all objects, because that precedes the unnamed ones of NewIndex.
func findIndex(kind, name string) (id int) {
	for _, index := range indexes[kind] {
		if index.name == name {
			return index.id
		}
	}

	panic(fmt.Sprintf("kind %q has no index %q", kind, name))
}

// listValues returns the values of an object, which may be nil.
func (i index) listValues(o api.Any) []string {
	if o == nil {
		return nil
	}

	return i.values(o)
}

// Index finds objects without a scan. Unlike in the Indexes of a kind, which the API offers as filters, an object
// can have any number of values.
type Index[O api.Any] struct{ id int }

// NewIndex adds an index to all snapshots. Call it only in the declaration of a package's variable.
func NewIndex[O api.Any](k *api.Kind[O], values func(O) []string) Index[O] {
	return Index[O]{indexes.add(k.Name, "", func(o api.Any) []string { return values(o.(O)) })}
}

// List returns the objects with a value in a namespace, or in all if it is "", sorted by namespace and name.
func (i Index[O]) List(s *Snapshot, namespace, value string) []O {
	return collect[O](s, i.id, namespace, value)
}

// Subset has the objects of a kind that meet a condition.
type Subset[O api.Any] struct{ id int }

// NewSubset adds a subset to all snapshots. Call it only in the declaration of a package's variable.
func NewSubset[O api.Any](k *api.Kind[O], isMember func(O) bool) Subset[O] {
	return Subset[O](NewIndex(k, func(o O) []string {
		if !isMember(o) {
			return nil
		}

		return []string{""}
	}))
}

// List returns the members in a namespace, or in all if it is "", sorted by namespace and name.
func (i Subset[O]) List(s *Snapshot, namespace string) []O { return collect[O](s, i.id, namespace, "") }

// IsEmpty reports whether no namespace has a member.
func (i Subset[O]) IsEmpty(s *Snapshot) bool {
	_, exists := s.seek(entry{index: i.id})
	return !exists
}
