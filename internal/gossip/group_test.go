package gossip

import (
	"slices"
	"testing"
)

func TestGroupNodes(t *testing.T) {
	name, meta := NewGroup("h", 3)
	if got := (Member{Name: name, Meta: meta}).GroupNodes(); !slices.Equal(got, []string{"h-1", "h-2", "h-3"}) {
		t.Errorf("got nodes %q, want h-1, h-2 and h-3", got)
	}

	for _, m := range []Member{
		{Name: "node:h", Meta: []byte("3")},
		{Name: "group:h"},
		{Name: "group:h", Meta: []byte("-1")},
		{Name: "group:h", Meta: []byte("20001")},
		{Name: "group:h", Meta: []byte("many")},
	} {
		if got := m.GroupNodes(); got != nil {
			t.Errorf("%+v represents %d nodes, want none", m, len(got))
		}
	}
}
