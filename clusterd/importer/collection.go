package importer

import (
	"maps"
	"slices"
)

// Put sets a key in a map, which it creates if needed.
func Put[V any](m *map[string]V, key string, value V) {
	if *m == nil {
		*m = map[string]V{}
	}

	(*m)[key] = value
}

// SortedKeys returns the keys of a map in ascending order.
func SortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// CanReach reports whether a path of at least one edge leads from one vertex of a graph to another.
// A vertex reaches itself only through a cycle.
func CanReach[V comparable](from, to V, listNext func(V) []V) bool {
	seen := map[V]bool{}

	for queue := []V{from}; len(queue) > 0; queue = queue[1:] {
		for _, next := range listNext(queue[0]) {
			if !seen[next] {
				seen[next] = true
				queue = append(queue, next)
			}
		}
	}

	return seen[to]
}
