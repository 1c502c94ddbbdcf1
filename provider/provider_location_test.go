package provider

import (
	"os"
	"testing"
)

func TestLocateState(t *testing.T) {
	locate := func(dir, backend string) string {
		data := t.TempDir()
		t.Setenv("TF_DATA_DIR", data)
		t.Chdir(dir)

		if err := os.WriteFile(data+"/terraform.tfstate", []byte(`{"backend":`+backend+`}`), 0o600); err != nil {
			t.Fatal(err)
		}

		return locateState()
	}

	s3 := func(settings string) string { return `{"type":"s3","config":{"bucket":"b",` + settings + `}}` }
	pg := func(url string) string { return `{"type":"pg","config":{"conn_str":"postgres://` + url + `"}}` }
	cloud := func(name string) string {
		return `{"type":"cloud","config":{"organization":"o","workspaces":{"name":"` + name + `"}}}`
	}
	local := `{"type":"local","config":{"path":"state"}}`
	here, there := t.TempDir(), t.TempDir()

	for name, test := range map[string]struct {
		a, b   string
		isSame bool
	}{
		"two laptops":           {locate(here, s3(`"key":"a"`)), locate(there, s3(`"key":"a","token":"x"`)), true},
		"two teams in one path": {locate(here, s3(`"key":"a"`)), locate(here, s3(`"key":"b"`)), false},
		"two users of pg":       {locate(here, pg("a:x@db/tf")), locate(there, pg("b:y@db/tf?sslmode=require")), true},
		"two databases":         {locate(here, pg("db/a")), locate(here, pg("db/b")), false},
		"two users of cloud":    {locate(here, cloud("a")), locate(there, cloud("a")), true},
		"two cloud workspaces":  {locate(here, cloud("a")), locate(here, cloud("b")), false},
		"two local states":      {locate(here, local), locate(there, local), false},
		"no backend":            {locate(here, "null"), locate(there, "null"), false},
	} {
		if got := test.a == test.b; got != test.isSame {
			t.Errorf("%s: got the same location: %v, want %v", name, got, test.isSame)
		}
	}
}
