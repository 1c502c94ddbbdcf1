package api

import (
	"slices"
	"testing"
)

func TestFindProtectedVolume(t *testing.T) {
	own := Mount{Volume: "data"}

	for name, c := range map[string]struct {
		mount  Mount
		change func(*Volume)
		want   bool
	}{
		"with data":     {mount: own, want: true},
		"of an ordinal": {Mount{Volume: "data", Size: "1Gi"}, func(v *Volume) { v.Meta.Name = "data-0" }, true},
		"unprotected":   {own, func(v *Volume) { v.Meta.UnprotectedUntil = Now().Add(UnprotectedFor) }, true},
		"in a restore":  {own, func(v *Volume) { v.Status = VolumeStatus{RestoreFrom: &VolumeFrom{}} }, true},
		"read-only":     {mount: Mount{Volume: "data", ReadOnly: new(true)}},
		"missing":       {mount: Mount{Volume: "other"}},
		"empty":         {mount: own, change: func(v *Volume) { v.Status.Data.Size = "" }},
		"disposable":    {mount: own, change: func(v *Volume) { v.Effective.DeletionProtection = new(false) }},
	} {
		v := &Volume{Meta: Meta{Name: "data"}}
		v.Effective.DeletionProtection = new(true)
		v.Status.Data.Size = "1Gi"

		if c.change != nil {
			c.change(v)
		}

		var template PodTemplate
		template.Mounts = map[string]Mount{"/data": c.mount}

		volumes := map[string]*Volume{v.Meta.Name: v}

		got := template.FindProtectedVolume(func(_, name string) *Volume { return volumes[name] }) != nil
		if got != c.want {
			t.Errorf("%s: got a protected volume: %t, want %t", name, got, c.want)
		}
	}
}

func TestListNewPasswords(t *testing.T) {
	before := map[string]Generate{"same": {}, "rotated": {}, "given": {}}
	after := map[string]Generate{"same": {}, "rotated": {Version: new(1)}, "renamed": {}}

	for _, c := range []struct {
		was, is string
		want    []string
	}{
		{"same", "same", []string{"same"}},
		{"same", "renamed", []string{"same"}},
		{"", "", []string{"same"}},
		{"rotated", "rotated", nil},
		{"given", "given", nil},
		{"user", "same", nil},
	} {
		got := ListNewPasswords(ContentUse{Key: c.was}, ContentUse{Key: c.is}, before, after)
		if !slices.Equal(got, c.want) {
			t.Errorf("from key %q to %q: got %v, want %v", c.was, c.is, got, c.want)
		}
	}
}
