package credentials

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenFile(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeFiles[File](t, a, "credentials.json")
		t.Setenv(EnvFile, a.Extract(t, "credentials.json"))

		file, err := Load()
		if err != nil {
			t.Fatal(err)
		}

		got, err := file.Get(file.Current)
		if want := strings.TrimSpace(string(a.Read(t, "server/admin.token"))); err != nil || got.Token != want {
			t.Errorf("the current cluster is %+v (error %v), want the admin token", got, err)
		}
	})
}
