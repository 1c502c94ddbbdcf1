package scratch

import (
	"cmp"
	"io/fs"
	"os"
	"testing"
)

func TestCreatePrefersTheDisk(t *testing.T) {
	for name, test := range map[string]struct{ tmpdir, readOnly, want string }{
		"default":            {want: "/var/tmp"},
		"TMPDIR is set":      {tmpdir: "/data", want: "/data"},
		"read-only /var/tmp": {readOnly: "/var/tmp", want: "/tmp"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("TMPDIR", test.tmpdir)

			got, err := Create(func(dir, _ string) (string, error) {
				dir = cmp.Or(dir, os.TempDir())
				if dir == test.readOnly {
					return "", fs.ErrPermission
				}

				return dir, nil
			}, "test")
			if got != test.want || err != nil {
				t.Errorf("got %q, %v, want %q", got, err, test.want)
			}
		})
	}
}
