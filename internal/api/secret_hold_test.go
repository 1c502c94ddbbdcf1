package api

import (
	"slices"
	"testing"
)

// TestResolveHeldSecret has a secret whose current version c has added one key and removed another.
func TestResolveHeldSecret(t *testing.T) {
	secret := &Secret{Meta: Meta{Name: "db"}, Spec: SecretSpec{Hash: "c"}}
	secret.Status.Hash = "b" // the controller has not seen the write
	secret.Status.Released = []ReleasedKey{
		{Key: "password", Version: "a", FailedVersion: "b", Installer: "job/setup"},
		{Key: "same", Version: "a", Installer: "job/same"},
		{Key: "cdn", Version: "b", Installer: "job/upload"},
		{Key: "done", Version: "c", Installer: "job/done"},
	}

	objects := map[Ref]Any{Secrets.Ref("", "db"): secret}

	for hash, key := range map[string]string{"a": "removed", "b": "removed", "c": "new"} {
		spec := ContentSpec{Hash: hash, Keys: []string{"cdn", "done", "free", key, "password", "same"}}
		slices.Sort(spec.Keys)
		spec.KeyVersions = []string{hash, hash, hash, hash, hash, "same"}
		objects[Contents.Ref("", ContentName("secret/db", hash))] = &Content{Spec: spec}
	}

	stateful := &App{}
	stateful.Effective.Stateful = &Stateful{}

	for name, test := range map[string]struct {
		keys         []string
		app          *App
		want, awaits string
	}{
		"held key":              {[]string{"password"}, nil, "a", "job/setup"},
		"released key":          {[]string{"done"}, nil, "c", ""},
		"unchanged key":         {[]string{"same"}, nil, "c", ""},
		"key without installer": {[]string{"free"}, nil, "c", ""},
		"the oldest version":    {[]string{"cdn", "done", "password"}, &App{}, "a", "job/setup"},
		"new key":               {[]string{"new", "password"}, nil, "c", ""},
		"removed key":           {[]string{"password", "removed"}, nil, "", ""},
		"after a failed job":    {[]string{"password"}, stateful, "b", "job/setup"},
	} {
		t.Run(name, func(t *testing.T) {
			source := ContentSource{
				App:          test.app,
				Find:         func(ref Ref) Any { return objects[ref] },
				ListVersions: func(string) []*Content { return nil },
			}

			var template PodTemplate
			template.Secrets = map[string]string{}

			for _, key := range test.keys {
				template.Secrets[key] = "db/" + key
			}

			r := source.Resolve(template)

			got, awaits := r.Contents["secret/db"], r.Waits["secret/db"].Awaits
			if got != test.want || awaits != test.awaits || r.Outdated != nil {
				t.Errorf("got %q, awaiting %q (%v), want %q and %q", got, awaits, r.Outdated, test.want, test.awaits)
			}
		})
	}
}
