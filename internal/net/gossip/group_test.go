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

	for name, m := range map[string]Member{
		"no group":      {Name: "node:h", Meta: []byte("3")},
		"no size":       {Name: "group:h"},
		"negative size": {Name: "group:h", Meta: []byte("-1")},
		"too large":     {Name: "group:h", Meta: []byte("20001")},
		"not a number":  {Name: "group:h", Meta: []byte("many")},
	} {
		t.Run(name, func(t *testing.T) {
			if got := m.GroupNodes(); got != nil {
				t.Errorf("%+v represents %d nodes, want none", m, len(got))
			}
		})
	}
}
