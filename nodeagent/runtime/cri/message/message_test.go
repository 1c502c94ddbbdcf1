package message

import (
	"errors"
	"testing"
)

func TestNewerVersionIsNotDamage(t *testing.T) {
	var body struct{ Known int }

	if err := Decode([]byte(`{"version":1,"body":{"Known":3,"Added":4}}`), &body); err != nil || body.Known != 3 {
		t.Errorf("a new field: got %+v (%v), want 3", body, err)
	}

	if err := Decode([]byte(`{"version":2,"body":{}}`), &body); err == nil || errors.Is(err, ErrDamaged) {
		t.Errorf("a new version: got %v, want another error than %v", err, ErrDamaged)
	}

	for _, data := range []string{"", "\x00\x00", "{}", `{"version":1}`, `{"version":1,"body":[]}`} {
		if err := Decode([]byte(data), &body); !errors.Is(err, ErrDamaged) {
			t.Errorf("%q: got %v, want %v", data, err, ErrDamaged)
		}
	}
}
