// Package ordered has a sorted set whose copies are free, for snapshots and queues.
//
// The B-tree is behind an interface. With its type in a struct, Go would compile all its methods again in each
// package that imports the struct.
package ordered

import "k8s.io/utils/third_party/forked/golang/btree"

// Set is a sorted set. Only reads may be concurrent, and Clone is a write.
type Set[T any] interface {
	Len() int
	Min() (first T, exists bool)
	Get(key T) (item T, exists bool)
	Ascend(yield func(T) bool)
	AscendGreaterOrEqual(from T, yield func(T) bool)

	ReplaceOrInsert(item T) (old T, existed bool)
	Delete(key T) (old T, existed bool)

	// Clone returns an independent copy in constant time. Both share the nodes that neither changes.
	Clone() Set[T]
}

// New returns an empty set. A node of its tree has fewer than 2*degree items.
//
//go:noinline
func New[T any](degree int, isBefore func(a, b T) bool) Set[T] {
	return tree[T]{btree.New(degree, isBefore)}
}

type tree[T any] struct{ *btree.BTree[T] }

func (t tree[T]) Clone() Set[T] { return tree[T]{t.BTree.Clone()} }

func (t tree[T]) Ascend(yield func(T) bool) { t.BTree.Ascend(yield) }

func (t tree[T]) AscendGreaterOrEqual(from T, yield func(T) bool) {
	t.BTree.AscendGreaterOrEqual(from, yield)
}
