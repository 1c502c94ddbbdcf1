package nodes

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func TestCompleteReference(t *testing.T) {
	for in, want := range map[string]string{
		"nginx:1":          "docker.io/library/nginx:1",
		"a/b":              "docker.io/a/b:latest",
		"localhost:5000/x": "localhost:5000/x:latest",
		"ghcr.io/a/b:2":    "ghcr.io/a/b:2",
		"1.27":             "",
		"":                 "",
		"localhost/x:1":    "localhost/x:1",
	} {
		t.Run(in, func(t *testing.T) {
			if got := completeReference(in); got != want {
				t.Errorf("completeReference(%q) = %q, want %q", in, got, want)
			}

			if name := api.ImageName(want); want != "" && api.CheckName(name) != nil {
				t.Errorf("%s makes the name %s", want, name)
			}
		})
	}
}
